// Complete a run with a client generated from the OpenAPI document.
import createClient from "openapi-fetch";
import type { paths } from "./schema.js";

declare const process: { env: Record<string, string> };

const api = createClient<paths>({
  baseUrl: process.env.OAH_API_URL,
  headers: { Authorization: `Bearer ${process.env.OAH_API_KEY}` },
});

const session = await api.POST("/v1/sessions", { body: { agent: "shell" } });
if (session.error) throw new Error(session.error.detail);

const run = await api.POST("/v1/sessions/{session_id}/runs", {
  params: { path: { session_id: session.data.id } },
  body: { input: "echo $((6 * 7))" },
});
if (run.error) throw new Error(run.error.detail);

const params = { path: { run_id: run.data.id } };
await api.GET("/v1/runs/{run_id}/events", { params, parseAs: "text" }); // The stream ends with the run.
const result = await api.GET("/v1/runs/{run_id}/result", { params });

// @ts-expect-error: the generated types reject this, and so does the server.
const invalid = await api.POST("/v1/sessions", { body: { agent: 1 } });

console.log(result.data?.status, result.data?.output?.trim(), invalid.error?.errors?.[0].field);

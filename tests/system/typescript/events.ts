// Follow a run with a generated client that parses event streams.
import { client } from "./generated/client.gen";
import { streamRunEvents, submitKeyedRun } from "./generated/sdk.gen";

declare const process: { env: Record<string, string> };

async function main() {
  client.setConfig({ baseUrl: process.env.OAH_API_URL, auth: process.env.OAH_API_KEY });
  const body = { session: { key: "ticket-7", agent: "shell" }, input: "echo $((6 * 7))" };
  const run = await submitKeyedRun({ body, throwOnError: true });
  const { stream } = await streamRunEvents({ path: { run_id: run.data.id } });
  for await (const event of stream) {
    if (event && event.type === "run.output") {
      // @ts-expect-error: the field is misspelled.
      event.data.txet;
      console.log(event.data.text.trim());
    }
  }
}

main();

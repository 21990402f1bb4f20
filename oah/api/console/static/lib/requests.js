// Requests that start work. Sending one again after a lost response must not start the work twice.
import { post } from "./api.js";
import { readDraft, writeDraft } from "./drafts.js";

export const newId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** Return whether the API has certainly not acted on a request. */
export const isRefused = ({ status }) => status >= 400 && status < 500;

/**
 * Call `send` with the headers of an idempotent request.
 *
 * The same `content` keeps its key until the API has answered, also across a reload. `name` identifies the button.
 */
export async function sendOnce(name, content, send) {
  const [draft, text] = [`request.${name}`, JSON.stringify(content)];
  const key = readDraft(draft)?.text === text ? readDraft(draft).key : newId();
  writeDraft(draft, { text, key });
  try {
    const result = await send({ "idempotency-key": key });
    writeDraft(draft, null);
    return result;
  } catch (error) {
    if (isRefused(error)) writeDraft(draft, null);
    throw error;
  }
}

export const postOnce = (path, body = {}) => sendOnce(path, body, (headers) => post(path, body, headers));

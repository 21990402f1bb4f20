// Put the errors of requests and runs in the screen's words. This module does not use the DOM.
import { sentence, words } from "./format.js";

/** Hints for the errors whose own hints name the API's fields or the command line's options. */
const HINTS = new Map([
  ["cannot_continue", "Check what the script has already done, and then send the prompt again."],
  ["option_unsupported", "Clear that option, or choose another agent."],
  ["payload_too_large", "Shorten the text or remove an attachment."],
  ["publish_changed", "Review the current diff, and publish again."],
  ["steer_unsupported", "Choose Queue or Interrupt instead."],
]);

/** The labels of the fields whose names in the API differ. */
const LABELS = new Map([
  ["api_secret", "Secret for pull requests"],
  ["auto_publish", "Publish after each run"],
  ["cron", "Cron expression"],
  ["cwd", "Directory on the worker"],
  ["deadline_seconds", "Deadline in seconds"],
  ["env", "Variables"],
  ["input", "Prompt"],
  ["known_hosts", "Host keys"],
  ["max_cost_usd", "Cost in US dollars"],
  ["max_tokens", "Tokens"],
  ["on_busy=enqueue", "Queue"],
  ["on_busy=interrupt", "Interrupt"],
  ["on_busy=steer", "Steer"],
  ["q", "Search"],
  ["ref", "Branch"],
  ["since", "Period"],
  ["timezone", "Time zone"],
  ["url", "URL"],
]);

const REASONS = new Map([
  ["effects_unknown", "A call may have acted"],
  ["fail_closed", "Not repeated by policy"],
  ["max_attempts_exhausted", "No recovery attempt is left"],
  ["waiting_tool_manual_resume_required", "Lost while waiting for an answer"],
]);

export const reasonName = (code) => REASONS.get(code) ?? words(code);

/** Replace a location such as `body.session.cwd` by the field's label. */
function nameField(_, location, subject) {
  const parts = location.split(".");
  const label = LABELS.get(parts.findLast((part) => LABELS.has(part))) ?? words(parts.at(-1));
  return subject ? `${label} should` : `${label}:`;
}

/** A quoted word is the user's own text, and stays as it is. */
const nameFields = (text) =>
  text
    .replace(/^(?:body|query|path)\.([^\s:]+):( (?:Input|String|Value) should)?/, nameField)
    .replace(/(?<=^| )[a-z]+_[a-z_=]+(?=[ ,:;]|$)/g, (name) => (LABELS.has(name) ? `“${LABELS.get(name)}”` : name))
    .replace(/\bpermissions=(\w+)/g, (_, level) => `the permissions “${words(level)}”`);

/** Say where a hint applies that names an option without its command. */
function placeOptions(hint) {
  const marked = hint.replace(/`[^`]*`|(--[a-z][a-z-]*)/g, (found, option) => (option ? `\`${option}\`` : found));
  return marked.includes("`--") ? `on the command line, ${marked}` : marked;
}

/**
 * Return an error's `text` and `hint`. Both have commands between backticks.
 *
 * Only the API's response has a `status`. A run's error has its hint after a semicolon. It can quote a program,
 * so its words are not taken for fields.
 * @param {{code?: string, message?: string, hint?: string, status?: number}} error
 */
export function describeError({ code, message, hint, status }) {
  const problem = (!status && HINTS.has(code) ? message?.split("; ")[0] : message) ?? "";
  const translate = status ? nameFields : String;
  const text = problem.replace(/(?<=was lost \()\w+(?=\))/, (reason) => reasonName(reason).toLowerCase());
  return { text: sentence(translate(text)), hint: HINTS.get(code) ?? sentence(placeOptions(translate(hint ?? ""))) };
}

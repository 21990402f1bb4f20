// Derive what an agent said and did from a run's events and steps. This module does not use the DOM.
const MAX_MESSAGE_CHARACTERS = 20_000;

/** Return whether a run's text is a model's own. Command output and screen text keep their layout instead. */
export const hasModelText = ({ result_source }) => ["transcript", "acp"].includes(result_source);

export const isVisible = ({ kind }) => kind === "tool" || kind === "step";

const PREPARING_STEPS = ["checkout", "pull", "setup"];
const OWN_STEPS = [...PREPARING_STEPS, "check", "hooks", "publish"];

/** Return whether OAH itself runs a step, so that the output during it is not the agent's. */
const isOwnStep = ({ kind, name }) => kind === "step" && OWN_STEPS.includes(name);

const append = (earlier, text) => ((earlier ?? "") + text).slice(-MAX_MESSAGE_CHARACTERS);

/** Output can be recorded just before its step's start. Before the agent has started, it cannot be a message. */
function startStep(entries, step) {
  const current = entries.filter(({ attempt }) => attempt === step.attempt);
  const early = current.at(-1)?.text;
  const isPreparing = (each) => isOwnStep(each) && PREPARING_STEPS.includes(each.name);
  const takesText = early && isPreparing(step) && current.slice(0, -1).every(isPreparing);
  return takesText ? [...entries.slice(0, -1), { ...step, log: early }] : [...entries, step];
}

/** Add an event to a run's list of steps and `{text}` messages. OAH's own steps get a `log`. */
export function addEvent(entries, { type, data, attempt }) {
  if (type === "run.started")
    return entries.map((each) => (isVisible(each) && !each.outcome ? { ...each, state: "abandoned" } : each));
  const origin = attempt && { attempt };
  if (type === "run.step_started" && isVisible(data)) return startStep(entries, { ...data, ...origin });
  if (type === "run.step_finished")
    return entries.map((each) =>
      each.step === data.step ? { ...each, ...data, data: { ...each.data, ...data.data } } : each,
    );
  if (type !== "run.output" || !data.text) return entries;
  const open = entries.findLast((each) => isOwnStep(each) && !each.outcome && each.attempt === attempt);
  if (open) return entries.map((each) => (each === open ? { ...each, log: append(each.log, data.text) } : each));
  const earlier = entries.at(-1)?.attempt === attempt ? entries.at(-1)?.text : undefined;
  return [...(earlier ? entries.slice(0, -1) : entries), { text: append(earlier, data.text), ...origin }];
}

/**
 * Return how a call has ended, or else what it is doing.
 * @param {{outcome?: string, state?: string, attempt?: number, ended_at?: string}} step
 * @param {{status?: string, attempt?: number, cancel_requested_at?: string}} run
 */
export function stepState({ outcome, state, attempt, ended_at }, run) {
  // An agent reports the call that a stop has interrupted as a failure.
  if (outcome === "failed" && Date.parse(ended_at) >= Date.parse(run.cancel_requested_at)) return "stopped";
  if (outcome) return outcome;
  if (state === "abandoned" || attempt < run.attempt) return "abandoned";
  return { running: "running", waiting_tool: "waiting" }[run.status] ?? "abandoned";
}

/**
 * Put the messages and logs of `entries` with the stored steps.
 *
 * Steps outlive events, so they decide what is shown. The `reply` is left out. Any text after it is the output of one
 * of OAH's steps that was recorded just outside that step.
 */
export function interleave(steps, entries, reply = "") {
  const final = reply.trim();
  const stepAfter = (index) => (entries[index + 1]?.text ? stepAfter(index + 1) : entries[index + 1]);
  const messages = entries.flatMap(({ text }, index) => (text?.trim() ? [{ text, next: stepAfter(index) }] : []));
  // Output can be recorded before an earlier step, so even the reply may seem to precede a tool call.
  const isLast = (index) => messages.slice(index + 1).every(({ next }) => !next || isOwnStep(next));
  const hasReply = ({ text, next }, index) =>
    isLast(index) && (!next || isOwnStep(next) ? text.includes(final) : text.trim().endsWith(final));
  const index = final ? messages.findLastIndex(hasReply) : -1;
  if (index >= 0) {
    const { text, next } = messages[index];
    messages.splice(index, Infinity, { text: text.slice(0, text.lastIndexOf(final)), next });
  } else if (messages.length && final.endsWith(messages.at(-1).text.trim())) messages.pop();
  const before = (number) =>
    messages.filter(({ text, next }) => text.trim() && next?.step === number).map(({ text }) => ({ text }));
  const withLog = (step) => {
    const log = entries.find((each) => each.step === step.number)?.log;
    return log ? { ...step, log } : step;
  };
  return [...steps.flatMap((step) => [...before(step.number), withLog(step)]), ...before(undefined)];
}

/** Return whether a run has left the queue without starting. */
export const wasRemoved = ({ status, attempt }) => status === "cancelled" && attempt === 0;

/**
 * Return the runs of a list by execution with the oldest first.
 *
 * That list has a removed run at the time of its removal. Here, it stays behind the turns for which it has waited.
 */
export function orderTurns(newestFirst) {
  const turns = [];
  for (const run of newestFirst) {
    const later = wasRemoved(run) ? turns.findIndex((each) => Date.parse(each.created_at) > Date.parse(run.created_at)) : 0;
    turns.splice(later < 0 ? turns.length : later, 0, run);
  }
  return turns;
}

const isText = (value) => typeof value === "string";

/** Return the file changes in a step's data as `{path, old, new}`, or none if one of them is incomplete. */
export function findEdits({ input, edits }) {
  const fromInput = (each) => ({
    path: input?.file_path,
    old: each?.old_string ?? "",
    new: each?.new_string ?? each?.content,
  });
  const isComplete = (edit) => [edit?.path, edit?.old, edit?.new].every(isText);
  const forms = [[input?.edits ?? input].flat().map(fromInput), [edits].flat()];
  return forms.find((found) => found.every(isComplete)) ?? [];
}

/** Return the name of the agent program's command that a prompt starts with, such as "/compact". */
export const findCommand = (prompt) => /^\s*(\/[\w:-]+)(\s|$)/.exec(prompt)?.[1];

// Derive what an agent said and did from a run's events and steps. This module does not use the DOM.
const MAX_MESSAGE_CHARACTERS = 20_000;

/** Return whether a run's text is a model's own. Command output and screen text keep their layout instead. */
export const hasModelText = ({ result_source }) => ["transcript", "acp"].includes(result_source);

export const isVisible = ({ kind }) => kind === "tool" || kind === "step";

/** Add an event to the current attempt's list of steps and `{text}` messages. */
export function addEvent(entries, { type, data }) {
  if (type === "run.started") return [];
  if (type === "run.step_started" && isVisible(data)) return [...entries, data];
  if (type === "run.step_finished")
    return entries.map((each) =>
      each.step === data.step ? { ...each, ...data, data: { ...each.data, ...data.data } } : each,
    );
  if (type !== "run.output" || !data.text) return entries;
  const earlier = entries.at(-1)?.text ?? "";
  const text = (earlier + data.text).slice(-MAX_MESSAGE_CHARACTERS);
  return [...(earlier ? entries.slice(0, -1) : entries), { text }];
}

/**
 * Put the messages of `entries` in front of the stored steps that they preceded.
 *
 * Steps outlive events, so they decide what is shown. A message that repeats the `reply` is left out.
 */
export function interleave(steps, entries, reply = "") {
  const messages = entries.flatMap(({ text }, index) =>
    text?.trim() ? [{ text, next: entries[index + 1]?.step }] : [],
  );
  const last = messages.at(-1);
  if (last && reply.trim().endsWith(last.text.trim())) messages.pop();
  else if (last?.text.trim().endsWith(reply.trim()))
    last.text = last.text.slice(0, last.text.lastIndexOf(reply.trim()));
  const before = (number) => messages.filter(({ next }) => next === number).map(({ text }) => ({ text }));
  return [...steps.flatMap((step) => [...before(step.number), step]), ...before(undefined)];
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

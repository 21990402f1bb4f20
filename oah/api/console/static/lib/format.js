// Format values for display.
export const NONE = "–";

export const shortId = (id) => (id.length > 16 ? id.slice(-8) : id);
export const workerName = (id) => id?.replace(/\.[0-9a-f]{8,}$/, "");
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const words = (code) => sentence(code.toLowerCase().replaceAll("_", " "));
export const number = (value) => value?.toLocaleString("en") ?? NONE;
export const compact = (value) => value.toLocaleString("en", { notation: "compact" });
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const dollars = (value) => (value == null ? NONE : `$${value.toFixed(value > 0 && value < 0.1 ? 4 : 2)}`);
export const cost = ({ cost_usd: known, unpriced_tokens: unpriced = 0 }) =>
  unpriced ? `${dollars(known)} (${compact(unpriced)} tokens have no price)` : dollars(known);
export const mebibytes = (bytes) => (bytes == null ? NONE : `${number(Math.round(bytes / 2 ** 20))} MiB`);
export const sum = (items, pick) => items.reduce((total, item) => total + (pick(item) ?? 0), 0);
export const UNFINISHED = ["queued", "running", "waiting_tool"];
export const isFinished = (run) => !UNFINISHED.includes(run.status);
export const runState = ({ status, recovery }) => (recovery?.state === "quarantined" ? "quarantined" : status);

/** Drop the session's directory or other leading directories, so that a clipped line still shows the file's name. */
export const shortenPath = (path) => path.replace(/^\/.*?\/ses_\w{26}\//, "").replace(/^\/.+((?:\/[^/]+){3})$/, "…$1");

/** Return the fields of a session's repository, which may be given as a plain address. */
export const repositoryOf = (/** @type {Doc<"Session">} */ { repository }) =>
  typeof repository === "string" ? { url: repository, check: undefined } : repository;

/** Return the last two parts of a repository's address, such as "team/shop". */
export const repositoryName = (url) =>
  url
    .replace(/(\.git)?\/*$/, "")
    .split(/[/:]/)
    .slice(-2)
    .join("/");

export const sessionState = ({ state, activity }) => (activity === "idle" && state !== "open" ? state : activity);

/** Return what a session is doing, or else how its last run ended. */
export const sessionOutcome = (/** @type {Doc<"Session">} */ session) =>
  (session.activity === "idle" && session.last_run?.status) || sessionState(session);

/** Return why a session is held or what went wrong in it, if anything. */
export function sessionAttention(/** @type {Doc<"Session">} */ { activity, last_run, holds, checkout, file_warnings }) {
  // A backoff without an end belongs to a sleeping run.
  const held = holds.filter(({ reason, until }) => reason !== "backoff" || until !== null);
  if (held.length) return `Held: ${held.map(({ reason }) => words(reason).toLowerCase()).join(", ")}`;
  if (activity !== "idle") return undefined;
  if (last_run?.error_code && last_run.status !== "cancelled") return words(last_run.error_code);
  if (checkout?.check === "failed") return "Check failed";
  return file_warnings.length ? words(file_warnings[0].code) : undefined;
}

/** Return whether a session has a problem that its user has not dismissed by closing it. */
export const needsAttention = (session) => session.state === "open" && Boolean(sessionAttention(session));

/** Return the short name of a session's repository or directory, if it has one. */
export function sessionPlace(/** @type {Doc<"Session">} */ session) {
  const place = repositoryOf(session)?.url ?? session.worktree?.repo ?? session.cwd;
  return place && repositoryName(place);
}

/** Two API keys can have one name. Their IDs then tell them apart. */
function keyName(id, keys) {
  const name = keys.find((key) => key.id === id)?.name;
  const isShared = keys.some((key) => key.name === name && key.id !== id);
  return isShared ? `${name} (${shortId(id)})` : name;
}

/** Return an actor's name. `keys` are the API keys whose names the user can read. */
export function actorName(actor, keys = []) {
  const [, id, person] = /^key:([^:]+)(?::(.+))?$/.exec(actor) ?? [];
  if (!id) return workerName(actor?.replace(/^(person|watch:[^:]+):/, "").replace(/^run:(.+)/, (_, run) => `run ${shortId(run)}`));
  const name = keyName(id, keys);
  if (person) return name ? `${person} via ${name}` : person;
  return name ?? `API key ${shortId(id)}`;
}

/** Turn a name that `actorName` has returned into an actor filter. The API itself finds a person by name. */
export function findActor(text, keys) {
  const [, person, name] = /^(?:(\S+) via )?(.*)$/s.exec(text);
  const key = keys.findLast((each) => [keyName(each.id, keys), each.name].includes(name));
  const id = key?.id ?? /^API key (\w+)$/.exec(name)?.[1];
  return id ? ["key", id, person].filter(Boolean).join(":") : text;
}

/** Return the name of a person, a forge user or a schedule. A conversation does not name a key or a run. */
export const authorName = (actor) => (/^(person|watch|schedule|key:[^:]+):/.test(actor) ? actorName(actor) : undefined);

/** Describe each `{from, to}` of an audit record. */
export function describeChanges(changes) {
  const show = (value) => (Array.isArray(value) ? `[${value.join(", ")}]` : (value ?? "not set"));
  return Object.entries(changes).map(([name, { from, to }]) => `${name}: ${show(from)} → ${show(to)}`);
}

/** A session's key comes first, because its application knows the conversation by that name. */
export function sessionTitle(/** @type {Partial<Doc<"Session">>} */ { key, title, first_prompt, conversation }) {
  const [line] = (conversation?.first_prompt ?? first_prompt ?? "").trim().split("\n");
  const text = title || (line.length > 70 ? `${line.slice(0, 69)}…` : line);
  return [key, text !== key && text].filter(Boolean).join(" · ");
}

export function tokens({ input_tokens: input, output_tokens: output }) {
  return input == null && output == null ? NONE : compact(input + output);
}

export function duration(seconds) {
  if (seconds == null) return NONE;
  if (seconds <= 0) return "0s";
  if (seconds < 1) return `${Math.round(seconds * 1000)}ms`;
  if (seconds < 10) return `${Number(seconds.toFixed(1))}s`;
  if (seconds < 60) return `${Math.floor(seconds)}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m ${Math.floor(seconds % 60)}s`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)}h ${Math.floor((seconds % 3600) / 60)}m`;
  return `${Math.floor(seconds / 86400)}d ${Math.floor((seconds % 86400) / 3600)}h`;
}

export const millis = (timestamp) => (timestamp ? Date.parse(timestamp) : Date.now());
export const elapsed = (start, end) => (start ? duration((millis(end) - millis(start)) / 1000) : NONE);

export function relativeTime(timestamp) {
  const seconds = (Date.now() - millis(timestamp)) / 1000;
  if (Math.abs(seconds) < 10) return "just now";
  const [amount] = duration(Math.abs(seconds)).split(" ");
  return seconds > 0 ? `${amount} ago` : `in ${amount}`;
}

/** Return a text without a terminal's colours, or nothing if it is binary. Valid UTF-8 can still be binary. */
export function readableText(text) {
  const plain = text?.replace(/(\p{Cc})\[[\d;:]*[mK]/gu, (found, start) => (start === "\x1b" ? "" : found));
  return /(?![\t\n\r])\p{Cc}/u.test(plain) ? undefined : plain;
}

/** Write control, bidirectional and other invisible characters as escape sequences, as the command line does. */
export const revealControls = (text) =>
  text.replace(/(?![\t\n ])[\p{Cc}\p{Cf}\p{Z}]/gu, (character) => {
    const code = character.codePointAt(0).toString(16);
    if (character === "\r") return "\\r";
    if (code.length <= 2) return `\\x${code.padStart(2, "0")}`;
    return code.length <= 4 ? `\\u${code.padStart(4, "0")}` : `\\U${code.padStart(8, "0")}`;
  });

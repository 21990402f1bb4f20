// Format values for display.
export const NONE = "–";

export const shortId = (id) => (id.length > 16 ? id.slice(-8) : id);
export const workerName = (id) => id?.replace(/\.[0-9a-f]{8,}$/, "");
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const words = (code) => sentence(code.toLowerCase().replaceAll("_", " "));
export const number = (value) => value?.toLocaleString("en") ?? NONE;
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const dollars = (value) => (value == null ? NONE : `$${value.toFixed(value > 0 && value < 0.1 ? 4 : 2)}`);
export const mebibytes = (bytes) => (bytes == null ? NONE : `${number(Math.round(bytes / 2 ** 20))} MiB`);
export const sum = (items, pick) => items.reduce((total, item) => total + (pick(item) ?? 0), 0);
export const isFinished = (run) => !["queued", "running", "waiting_tool"].includes(run.status);

export const sessionState = ({ state, activity }) => (activity === "idle" && state !== "open" ? state : activity);

export function sessionTitle({ title, first_prompt }) {
  const [line] = (first_prompt ?? "").trim().split("\n");
  return title || (line.length > 70 ? `${line.slice(0, 69)}…` : line);
}

export function tokens({ input_tokens: input, output_tokens: output }) {
  return input == null && output == null ? NONE : (input + output).toLocaleString("en", { notation: "compact" });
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

// Line icons on a 24 × 24 grid.
import { html } from "../lib/preact.js";

const CIRCLE = "M12 3a9 9 0 0 0 0 18 9 9 0 0 0 0-18";
const PATHS = {
  home: "M4 11l8-7 8 7v9h-5v-6H9v6H4z",
  overview: "M4 4h6v9H4zM14 4h6v4h-6zM4 17h6v3H4zM14 12h6v8h-6z",
  runs: "M7 4l13 8-13 8z",
  sessions: "M4 5h16v11H9l-5 4z",
  changes: "M6 3v12M6 15a3 3 0 1 0 0 6 3 3 0 0 0 0-6M18 3a3 3 0 1 0 0 6 3 3 0 0 0 0-6M18 9c0 5-4 8-9 9",
  approvals: `${CIRCLE}M8 12l3 3 5-6`,
  recovery: "M4 4v5h5M4.5 9a8 8 0 1 1 0 6",
  fleet: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1",
  schedules: `${CIRCLE}M12 7v5l3 2`,
  mailboxes: "M3 5h18v14H3zM3 7l9 6 9-6",
  bus: "M4 8h16l-4-4M20 16H4l4 4",
  settings: "M4 7h9m4 0h3M4 17h3m4 0h9M13 4v6M11 14v6",
  theme: "M20 14A8.3 8.3 0 1 1 10 4a7.5 7.5 0 0 0 10 10",
  exit: "M10 4H4v16h6M10 12h11M17 8l4 4-4 4",
};

export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;

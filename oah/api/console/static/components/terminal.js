// A run's live terminal. The frame format is described in oah/core/dialogue/frames.py.
import { apiUrl, get, token } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { actorName, isFinished, sentence } from "../lib/format.js";
import { useResource } from "../lib/hooks.js";
import { html, useEffect, useRef, useState } from "../lib/preact.js";
import { Badge, Card, Empty, Loaded } from "./basics.js";

const HEADER_BYTES = 9;
const SNAPSHOT = "S".charCodeAt(0);
const INPUT_BYTES = 64 * 1024;
const FINAL_CLOSE_CODES = [1000, 4401, 4404];
const RECONNECT_MS = 2000;
/** Leave the alternate screen, reset the modes and erase the screen. A full reset would erase the scrollback too. */
const CLEAR_SCREEN = "\x1b[?1049l\x1b[!p\x1b[H\x1b[2J";

function openTerminal(Terminal, element) {
  const style = getComputedStyle(element);
  const terminal = new Terminal({
    fontFamily: style.fontFamily,
    fontSize: 12,
    minimumContrastRatio: 4.5,
    theme: { background: style.backgroundColor, foreground: style.color },
  });
  // The worker answers the program's terminal queries. A second answer would arrive as typed input.
  const ignore = () => true;
  for (const prefix of ["", "?", ">"]) {
    for (const query of [{ final: "c" }, { final: "n" }, { intermediates: "$", final: "p" }]) {
      terminal.parser.registerCsiHandler({ prefix, ...query }, ignore);
    }
  }
  terminal.parser.registerDcsHandler({ intermediates: "$", final: "q" }, ignore);
  for (const colourOrLink of [4, 8, 10, 11, 12]) terminal.parser.registerOscHandler(colourOrLink, ignore);
  terminal.open(element);
  return terminal;
}

/** Draw a sleeping run's screen. Without a recording, the terminal stays as it is. */
async function showLastScreen(terminal, runId) {
  const screen = await get(`runs/${runId}/screen`).catch(() => null);
  if (!screen || screen.alive) return;
  terminal.reset();
  terminal.resize(screen.cols, screen.rows);
  terminal.write(screen.lines.join("\r\n"));
}

/** Connect a terminal to a run, and return a function that disconnects it. */
function connect(terminal, runId, { write, onStatus, onControlLost }) {
  const url = apiUrl(`runs/${runId}/terminal`, { write, takeover: write });
  url.protocol = url.protocol.replace("http", "ws");
  let socket, timer, writer;

  function showReadOnly(by) {
    writer = by;
    onStatus({ state: "live", text: by ? `Read-only. ${actorName(by)} has control.` : "Read-only." });
  }

  function onNote(note) {
    if (note.type === "size") terminal.resize(note.cols, note.rows);
    if (note.type === "waiting") {
      const text = note.asleep ? "Asleep until the question is answered." : "Waiting for the agent's terminal.";
      onStatus({ state: note.asleep ? "waiting" : "connecting", text });
      if (note.asleep) showLastScreen(terminal, runId);
    }
    if (note.type === "end") onStatus({ state: "ended", text: `${sentence(note.reason)}.` });
    if (note.type === "writer" && !write) showReadOnly(note.by);
    if (note.type === "taken_over") onControlLost();
    if (note.type === "granted") {
      terminal.options.disableStdin = false;
      terminal.focus();
      onStatus({ state: "in_control", text: "Your keys go to the agent. Press Ctrl+] to release control." });
    }
  }

  function onFrame(bytes) {
    if (bytes[0] === SNAPSHOT) {
      terminal.write(CLEAR_SCREEN);
      if (!write) showReadOnly(writer);
    }
    terminal.write(bytes.subarray(HEADER_BYTES));
  }

  function open() {
    socket = new WebSocket(url, ["oah.terminal.v1", ...(token.get() ? [`bearer.${token.get()}`] : [])]);
    socket.binaryType = "arraybuffer";
    socket.onmessage = ({ data }) =>
      typeof data === "string" ? onNote(JSON.parse(data)) : onFrame(new Uint8Array(data));
    socket.onclose = ({ code }) => {
      terminal.options.disableStdin = true;
      if (FINAL_CLOSE_CODES.includes(code)) return;
      onStatus({ state: "reconnecting", text: "The connection was lost." });
      timer = setTimeout(write ? onControlLost : open, RECONNECT_MS); // Reconnecting must not displace a writer.
    };
  }

  terminal.options.disableStdin = true;
  terminal.attachCustomKeyEventHandler((event) => {
    const release = event.ctrlKey && event.key === "]";
    if (release) onControlLost();
    return !release && !terminal.options.disableStdin;
  });
  const input = terminal.onData((text) => {
    const bytes = new TextEncoder().encode(text);
    for (let at = 0; at < bytes.length; at += INPUT_BYTES) socket.send(bytes.subarray(at, at + INPUT_BYTES));
  });
  open();
  return () => {
    clearTimeout(timer);
    input.dispose();
    socket.onmessage = socket.onclose = null;
    socket.close();
  };
}

function Screen(/** @type {Props} */ { Terminal, run }) {
  const element = useRef();
  const terminal = useRef();
  const [write, setWrite] = useState(false);
  const [status, setStatus] = useState({ state: "connecting" });
  const finished = isFinished(run);
  useEffect(() => {
    terminal.current = openTerminal(Terminal, element.current);
    return () => terminal.current.dispose();
  }, []);
  useEffect(() => {
    if (!finished)
      return connect(terminal.current, run.id, { write, onStatus: setStatus, onControlLost: () => setWrite(false) });
    setWrite(false);
    setStatus({ state: "ended", text: "The run has finished. Its reply and recording are in the other tabs." });
  }, [write, finished]);
  const actions = html`<small role="status">${status.text}</small><${Badge} state=${status.state} />
    ${
      can("run") &&
      status.state !== "ended" &&
      html`<button onClick=${() => setWrite(!write)}>${write ? "Release control" : "Take over"}</button>`
    }`;
  return html`<${Card} title="Terminal" actions=${actions}>
    <div class="screen" ref=${element}></div>
  <//>`;
}

export function LiveTerminal(/** @type {Props} */ { run }) {
  const library = useResource("xterm", () => import("../vendor/xterm/xterm.mjs"), 0);
  const watched = useRef(false); // The last screen stays visible when the run ends.
  watched.current ||= !isFinished(run);
  if (!watched.current)
    return html`<${Card}><${Empty} title="This run has finished" hint="Watch it under Playback." /><//>`;
  return html`<${Loaded} resource=${library}>
    ${({ Terminal }) => html`<${Screen} Terminal=${Terminal} run=${run} />`}
  <//>`;
}

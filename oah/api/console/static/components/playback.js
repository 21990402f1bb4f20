// Play an attempt's terminal recording.
import { getText } from "../lib/api.js";
import { useApi, useResource } from "../lib/hooks.js";
import { html, useEffect, useRef } from "../lib/preact.js";
import { navigate, withQuery } from "../lib/router.js";
import { Card, Download, Empty, Loaded } from "./basics.js";

/** Load the player, which is published as a classic script. */
function loadPlayer() {
  return (
    window.AsciinemaPlayer ??
    new Promise((resolve, reject) => {
      const script = document.createElement("script");
      script.src = "vendor/asciinema-player/asciinema-player.min.js";
      script.onload = () => resolve(window.AsciinemaPlayer);
      script.onerror = () => reject(new Error("The player could not be loaded."));
      document.head.append(script);
    })
  );
}

function Player({ library, cast }) {
  const element = useRef();
  useEffect(() => {
    const player = library.create({ data: cast }, element.current, {
      autoPlay: true,
      controls: true,
      fit: "both",
      idleTimeLimit: 2,
    });
    return () => player.dispose();
  }, [cast]);
  return html`<div class="player" ref=${element}></div>`;
}

function Recording(/** @type {Props} */ { run, attempts, attempt = attempts.at(-1) }) {
  const path = `runs/${run.id}/transcript`;
  const recording = useResource(attempt, () => Promise.all([loadPlayer(), getText(path, { attempt })]), 0);
  const choose = (event) => navigate(withQuery({ attempt: event.target.value }));
  const actions = html`<select aria-label="Attempt" value=${attempt} onChange=${choose}>
      ${attempts.map((each) => html`<option value=${each}>Attempt ${each}</option>`)}
    </select>
    <${Download} path=${path} query=${{ attempt }} name="${run.id}.cast" />`;
  return html`<${Card} title="Playback" actions=${actions}>
    <${Loaded} resource=${recording}>${([library, cast]) => html`<${Player} library=${library} cast=${cast} />`}<//>
  <//>`;
}

export function Playback(/** @type {Props} */ { run, query }) {
  function show({ items }) {
    const attempts = items.filter((each) => each.recording && each.ended_at).map((each) => each.attempt);
    if (attempts.length) return html`<${Recording} run=${run} attempts=${attempts} attempt=${query.attempt} />`;
    return html`<${Card}>
      <${Empty} title="No recording" hint="A recording is saved when an attempt in a terminal ends." />
    <//>`;
  }
  return html`<${Loaded} resource=${useApi(`runs/${run.id}/attempts`)}>${show}<//>`;
}

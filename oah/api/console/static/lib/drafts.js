// State that survives navigation and reloads: unsent input and scroll positions. It is private to the browser tab.
import { identity } from "./auth.js";
import { useWindowEvent } from "./hooks.js";
import { useLayoutEffect, useState } from "./preact.js";

const RESTORE_MS = 15000;
const values = new Map();
const unsaved = new Set(); // The keys of values that did not fit into the storage.

/** Each person has separate drafts in each workspace. */
const storageKey = (key) => `oah.${identity().actor}.${identity().workspace_id}.${key}`;

export function readDraft(name) {
  const key = storageKey(name);
  if (!values.has(key)) values.set(key, JSON.parse(sessionStorage.getItem(key)));
  return values.get(key);
}

export function writeDraft(name, value) {
  const key = storageKey(name);
  values.set(key, value);
  try {
    sessionStorage.setItem(key, JSON.stringify(value));
    unsaved.delete(key);
  } catch {
    sessionStorage.removeItem(key);
    unsaved.add(key);
  }
}

/** Return whether a reload would lose a draft. */
export const hasUnsavedDrafts = () => unsaved.size > 0;

/** Like `useState`, shared by all components that use the same key. */
export function useDraft(key, initial) {
  const [, render] = useState();
  useWindowEvent(`oah:draft:${key}`, () => render({}));
  const current = () => readDraft(key) ?? initial;
  function set(value) {
    writeDraft(key, typeof value === "function" ? value(current()) : value);
    dispatchEvent(new Event(`oah:draft:${key}`));
  }
  return [current(), set];
}

/** Return the draft of a form's `values`, a listener that records a field, and a function that clears the draft. */
export function useFormDraft(name) {
  const [values, set] = useDraft(`form.${name}`, {});
  const track = ({ target }) => set((before) => ({ ...before, [target.dataset.draft ?? target.name]: target.value }));
  return { values, track, clear: () => set({}) };
}

/** Return an element, or else the page, to its last position while its content loads. */
export function useScrollMemory(key, ref) {
  useLayoutEffect(() => {
    const element = ref?.current ?? document.documentElement;
    const [position, address] = [readDraft(`scroll.${key}`) ?? 0, location.hash.split("?")[0]];
    const unmounted = new AbortController();
    const options = { signal: unmounted.signal, passive: true };
    let restoreUntil = performance.now() + RESTORE_MS;
    function restore() {
      if (unmounted.signal.aborted || performance.now() > restoreUntil) return;
      element.scrollTop = position;
      if (Math.abs(element.scrollTop - position) > 1) requestAnimationFrame(restore);
      else restoreUntil = 0;
    }
    function save() {
      const current = location.hash.split("?")[0] === address && performance.now() > restoreUntil;
      if (current) writeDraft(`scroll.${key}`, element.scrollTop);
    }
    for (const name of ["wheel", "pointerdown", "keydown"]) addEventListener(name, () => (restoreUntil = 0), options);
    (ref ? element : window).addEventListener("scroll", save, options);
    // Scroll events wait for the next frame, and a click on a link can leave the page before that.
    addEventListener("click", save, { ...options, capture: true });
    restore();
    return () => unmounted.abort();
  }, [key]);
}

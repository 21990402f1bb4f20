// State that survives navigation and reloads: unsent text and scroll positions. It is private to the browser tab.
import { identity } from "./auth.js";
import { useWindowEvent } from "./hooks.js";
import { useLayoutEffect, useState } from "./preact.js";

const RESTORE_MS = 15000;
const unsaved = new Map(); // Values that did not fit into the storage.

/** Each person has separate drafts in each workspace. */
const storageKey = (key) => `oah.${identity().actor}.${identity().workspace_id}.${key}`;
const read = (key) => unsaved.get(storageKey(key)) ?? JSON.parse(sessionStorage.getItem(storageKey(key)));

function write(key, value) {
  try {
    sessionStorage.setItem(storageKey(key), JSON.stringify(value));
    unsaved.delete(storageKey(key));
  } catch {
    unsaved.set(storageKey(key), value);
  }
}

/** Like `useState`, shared by all components that use the same key. */
export function useDraft(key, initial) {
  const [, render] = useState();
  useWindowEvent(`oah:draft:${key}`, () => render({}));
  function set(value) {
    write(key, value);
    dispatchEvent(new Event(`oah:draft:${key}`));
  }
  return [read(key) ?? initial, set];
}

/** Return an element, or else the page, to its last position while its content loads. */
export function useScrollMemory(key, ref) {
  useLayoutEffect(() => {
    const element = ref?.current ?? document.documentElement;
    const [position, address] = [read(`scroll.${key}`) ?? 0, location.hash.split("?")[0]];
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
      if (current) write(`scroll.${key}`, element.scrollTop);
    }
    for (const name of ["wheel", "pointerdown", "keydown"]) addEventListener(name, () => (restoreUntil = 0), options);
    (ref ? element : window).addEventListener("scroll", save, options);
    // Scroll events wait for the next frame, and a click on a link can leave the page before that.
    addEventListener("click", save, { ...options, capture: true });
    restore();
    return () => unmounted.abort();
  }, [key]);
}

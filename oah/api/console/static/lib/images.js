// Find the images among a session's files. This module does not use the DOM.
const TYPES = new Map([
  ["png", "image/png"],
  ["jpg", "image/jpeg"],
  ["jpeg", "image/jpeg"],
  ["gif", "image/gif"],
  ["webp", "image/webp"],
]);
const MAX_IMAGES = 8;
const MAX_PATH_LENGTH = 1000;

/** Return the media type of a file that can be shown. SVG has none, because it can contain scripts. */
export const imageType = (path) => TYPES.get(/\.(\w+)$/.exec(path)?.[1].toLowerCase());

/** Return an image's path inside the session's directory, or nothing if the reference leads elsewhere. */
function toSessionPath(reference, directory) {
  const path = reference.replace(/^file:\/\//, "").replaceAll("%20", " ");
  const inside = directory && path.startsWith(`${directory}/`) ? path.slice(directory.length + 1) : path;
  const parts = inside.split("/").filter((part) => part !== ".");
  const isOutside = inside.includes(":") || parts.some((part) => ["", ".."].includes(part));
  return isOutside ? undefined : parts.join("/");
}

/** Return the image files that a text names in prose, in code or in links. The files need not exist. */
export function findImageReferences(text) {
  const quoted = [...text.matchAll(/`([^`\n]+)`|<([^<>\n]+)>/g)].map((match) => match[1] ?? match[2]);
  const words = text.split(/[\s`'"()<>[\]*,;]+/).map((word) => word.replace(/[.:!?]$/, ""));
  return [...quoted, ...words].filter((each) => each.length <= MAX_PATH_LENGTH && imageType(each));
}

export const toSessionPaths = (references, directory) =>
  [...new Set(references.flatMap((each) => toSessionPath(each, directory) ?? []))].slice(0, MAX_IMAGES);

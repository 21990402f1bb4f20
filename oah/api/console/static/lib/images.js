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

/** The marks that can enclose a name with spaces: code, a link's target, emphasis and quotes. */
const ENCLOSED = /`([^`\n]+)`|<([^<>\n]+)>|\]\(([^()<>\n]+)\)|\*([^*\n]+)\*|["“„«「]([^"“”„«»「」\n]+)["”“»」]/g;
const SEPARATORS = /[\s`'"()<>[\]*,;\p{Pi}\p{Pf}„「」『』（）【】《》。，、；：！？]+/u;

/** A link encodes a name. In other text, a percent sign is part of it. */
function decode(reference) {
  try {
    return decodeURIComponent(reference);
  } catch {
    return reference;
  }
}

/** Return an image's path, relative to the session's directory if it is below it. */
function toPath(reference, directory) {
  const path = decode(reference.replace(/^file:\/\//, ""));
  const relative = directory && path.startsWith(`${directory}/`) ? path.slice(directory.length + 1) : path;
  return relative.replace(/(?<=^|\/)\.\//g, "");
}

const isAddress = (path) => path.includes(":") || path.includes("//");
const isOutside = (path) => /^~?\//.test(path) || path.split("/").includes("..");

/** Return the image files that a text names in prose, in code or in links. The files need not exist. */
export function findImageReferences(text) {
  const enclosed = [...text.matchAll(ENCLOSED)].map((match) => match.slice(1).find(Boolean));
  const unwrap = (word) => word.replace(/[.:!?]{1,3}$/, "").replace(/^(_{1,3}|~~)(.+)\1$/, "$2");
  const words = text.split(SEPARATORS).map(unwrap);
  return [...enclosed, ...words].filter((each) => each.length <= MAX_PATH_LENGTH && imageType(each));
}

/** Return the paths `inside` the session's directory, and those `outside` it. Web addresses are left out. */
export function locateImages(references, directory) {
  const paths = [...new Set(references.map((each) => toPath(each, directory)))].filter((path) => !isAddress(path));
  return {
    inside: paths.filter((path) => !isOutside(path)).slice(0, MAX_IMAGES),
    outside: paths.filter(isOutside).slice(0, MAX_IMAGES),
  };
}

// Describe the sessions and runs that a watched repository asked for. This module does not use the DOM.
export const REPOSITORY_LABEL = "oah.repository";
const ISSUE_LABEL = "oah.issue";
const REVIEW_LABEL = "oah.review";
const VERBS = {
  label: "labelled the issue",
  assignment: "assigned the issue",
  review: "reviewed",
  approval: "approved",
};

/** Anybody who submits a run can set its metadata, so nothing in it is taken for granted. */
const objects = (value) => (Array.isArray(value) ? value.filter((each) => each && typeof each === "object") : []);
const webAddress = (url) => (typeof url === "string" && /^https?:\/\//i.test(url) ? url : undefined);

/** Return the forge's record in a run's metadata, if a watch has submitted the run. */
const recordOf = (run) => (run.actor?.startsWith("watch:") ? run.metadata?.["oah.watch"] : undefined);

export const isWatched = (run) => Boolean(recordOf(run));

function quotedText(prompt, lines) {
  if (!Array.isArray(lines)) return "";
  const quoted = prompt.split("\n").slice(lines[0] - 1, lines[1]);
  return quoted.map((line) => line.replace(/^> ?/, "")).join("\n");
}

/** Return the causes of a watched run as `{title, url, text}`. The text is a person's Markdown. */
export function listCauses(run) {
  const record = recordOf(run) ?? {};
  const requests = objects(record.requests).map(({ by, url, kind, place, lines }) => ({
    title: `${by} ${VERBS[kind] ?? (kind ? "commented" : "asked")}${place ? ` on ${place}` : ""}`,
    url: webAddress(url),
    text: quotedText(run.input, lines),
  }));
  const checks = objects(record.checks).map(({ name, url }) => ({ title: `The check ${name} failed`, url: webAddress(url) }));
  const causes = [...requests, ...checks];
  return causes.length ? causes : [{ title: run.input.split("\n")[0], url: webAddress(record.url) }];
}

/** Replace the tags with which an agent addresses lines and review threads by readable headings. */
export function untag(run, reply) {
  if (!isWatched(run)) return reply;
  const requests = objects(recordOf(run).requests);
  const findPlace = (number) => requests.find(({ url }) => new RegExp(`\\D${number}$`).test(url))?.place;
  const section = (place, text) => `\n**On ${place ? `\`${place}\`` : "a line comment"}:**\n${text.trim()}\n`;
  const finding = (_, attributes, text) => {
    const read = (name) => new RegExp(`\\b${name}="([^"]*)"`).exec(attributes)?.[1];
    const place = [read("path"), read("line")].filter(Boolean).join(":");
    const body = text.replace(/<suggestion>\n?(.*?)\n?<\/suggestion>/s, (_, code) => `\n\`\`\`\n${code}\n\`\`\``);
    return section(place, read("severity") ? `(${read("severity")}) ${body.trim()}` : body);
  };
  return reply
    .replace(/^<reply-to comment="\D*(\d+)">(.*?)<\/reply-to>/gms, (_, number, text) => section(findPlace(number), text))
    .replace(/(?<!`)<line-comment\s([^<>]*)>(.*?)<\/line-comment>/gs, finding)
    .replace(/(?<!`)<fixed\s[^<>\d]*(\d+)[^<>]*>(?:<\/fixed>)?/g, "\nThe finding in comment $1 is fixed.")
    .replace(/(?<!`)<no-findings ?\/?>(?:<\/no-findings>)?/g, "\nNo new findings.");
}

export const issueName = ({ labels }) => labels[ISSUE_LABEL] && `Issue #${labels[ISSUE_LABEL]}`;

export const isAutomaticReview = ({ labels }) => labels[REVIEW_LABEL] === "automatic";

export const reviewName = (session) =>
  session.labels[REVIEW_LABEL] && (isAutomaticReview(session) ? "Automatic review" : "Review");

/** Return the labels that the console does not show in another form. */
export const plainLabels = ({ labels }) =>
  Object.fromEntries(Object.entries(labels).filter(([name]) => ![REPOSITORY_LABEL, ISSUE_LABEL, REVIEW_LABEL].includes(name)));

/** Return the links to a session's issue and pull request as `{name, url}`. `runs` may be on either of them. */
export function listForgeLinks(session, runs) {
  const item = runs.map((run) => webAddress(recordOf(run)?.url)).find(Boolean);
  const issue = issueName(session) && item?.replace(/[^/]+\/\d+$/, `issues/${session.labels[ISSUE_LABEL]}`);
  if (!item) return [];
  const pull = session.checkout?.pull_request_url ?? (issueName(session) ? undefined : item);
  return [
    { name: issueName(session), url: issue },
    { name: `Pull request #${pull?.split("/").pop()}`, url: pull },
  ].filter(({ url }) => url);
}

// Decide which agents and places a new session can choose from. The first place is the proposed one.

/**
 * Return the agents that a worker serves or, on a private server, will serve.
 *
 * A pool without workers may be scaled to zero. It is offered the default agent, or all agents if there is none.
 */
export function runnableAgents(offers, installed, defaultAgent) {
  const runnable = offers.filter(({ name, workers }) => workers || installed.includes(name));
  return runnable.length ? runnable : offers.filter(({ name }) => !defaultAgent || name === defaultAgent);
}

/** Return whether the API accepts an option for an agent. It checks nothing if only the workers have the profile. */
export const supports = (agent, option) => Boolean(agent) && (agent.has_model === null || agent.options.includes(option));

/** Return whether a repository's name matches a pattern with `*`, `?` and `[…]`, as in a change. */
export function matchesPattern(name, pattern) {
  const translate = (part, negation, members) => {
    if (members) return `[${negation ? "^" : ""}${members.replace(/[\\^[\]]/g, "\\$&")}]`;
    return { "*": ".*", "?": "." }[part] ?? `\\${part}`;
  };
  try {
    return new RegExp(`^${pattern.replace(/\*+/g, "*").replace(/\[(!?)(.[^\]]*)\]|\W/g, translate)}$`).test(name);
  } catch {
    return false; // A reversed range matches nothing.
  }
}

/** Return `[value, label]` pairs. The empty value leaves the place to the workspace's defaults. */
export function listPlaces({ defaults, worktree }, repositories, project) {
  const { repository, cwd } = defaults;
  const standard = repository?.name ?? repository?.url ?? repository ?? cwd ?? (defaults.worktree ?? worktree)?.repo;
  const named = [project, ...repositories.map(({ name }) => name)].filter((each) => each && each !== standard);
  const places = named.map((each) => [each, each]);
  return standard ? [["", standard], ...places] : [...places, ["", "Empty directory"]];
}

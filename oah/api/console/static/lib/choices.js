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

/** Return `[value, label]` pairs. The empty value leaves the place to the workspace's defaults. */
export function listPlaces({ defaults, worktree }, repositories, project) {
  const { repository, cwd } = defaults;
  const standard = repository?.name ?? repository?.url ?? repository ?? cwd ?? (defaults.worktree ?? worktree)?.repo;
  const named = [project, ...repositories.map(({ name }) => name)].filter((each) => each && each !== standard);
  const places = named.map((each) => [each, each]);
  return standard ? [["", standard], ...places] : [...places, ["", "Empty directory"]];
}

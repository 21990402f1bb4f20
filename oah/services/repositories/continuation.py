"""Find the branches of the pull request that a session continues."""

from dataclasses import replace

from oah.core.model.repositories.repository import Checkout, GitRepository
from oah.core.model.storage.home import is_valid_git_ref
from oah.errors import AgentError
from oah.ports.repositories import Forge
from oah.services.repositories.attempt import AttemptTools, read_token, retry


def resolve_pull_request(
    repository: GitRepository, checkout: Checkout | None, forge: Forge, tools: AttemptTools
) -> tuple[GitRepository, Checkout | None]:
    """Fill in the branch and the base. The forge is asked once, and the checkout keeps its answer."""
    number, secret = repository.pull_request, repository.token_secret
    if number is None:
        return repository, checkout
    if checkout is None or checkout.branch is None:
        if secret is None:
            raise AgentError(f"continuing pull request {number} needs a token", code="pull_request_failed")
        found = retry(tools, lambda: forge.look_up(repository.web_address, read_token(tools, secret), str(number)))
        if found.from_fork or not all(map(is_valid_git_ref, (found.branch, found.base))):
            problem = "its branch is in a fork" if found.from_fork else "OAH does not support the names of its branches"
            hint = f"start a new branch from it with --ref refs/pull/{number}/head"
            raise AgentError(f"cannot continue {found.url}: {problem}", code="branch_refused", hint=hint)
        if checkout is None and not found.is_open:
            raise AgentError(f"cannot continue {found.url}: it is not open", code="branch_refused")
        checkout = checkout or Checkout(base_commit="", pull_request_url=found.url)
        checkout = replace(checkout, branch=found.branch, base_branch=found.base)
    return replace(repository, branch=checkout.branch, base=checkout.base_branch), checkout

"""Decide who a person is and what they may access, from the claims of an identity provider."""

from collections.abc import Iterable, Mapping

from oah.core.model.access.actor import normalize_name, of_person
from oah.core.model.access.person import AccessRule, Person
from oah.core.model.access.workspace import Scope
from oah.errors import Forbidden, Unauthorized

MAX_NAME_LENGTH = 320
_GOOGLE_ISSUERS = ("https://accounts.google.com", "accounts.google.com")
_GOOGLE_MAIL = ("@gmail.com", "@googlemail.com")
_GROUP_OVERAGE = "you are in too many groups for its token, so it should send app roles or only OAH's assigned groups"


def read_person(claims: Mapping[str, object], *, groups_claim: str, name_claim: str | None) -> Person:
    """Name a person by `name_claim`, a verified address or else the provider's ID. Raises `Unauthorized`."""
    email = _read_verified_address(claims)
    remarks = []
    if email is not None and _is_personal_google_account(claims, email):
        remarks.append(f"{email} is a personal Google account, which does not prove that you still have the address")
        email = None
    name = claims.get(name_claim) if name_claim else email or f"id:{claims['sub']}"
    if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= MAX_NAME_LENGTH):
        raise Unauthorized(
            f"the identity provider sent no valid name in the claim '{name_claim or 'email'}'", code="sign_in_failed"
        )
    groups = _find_claim(claims, groups_claim)
    if groups is None and _has_group_overage(claims, groups_claim):
        remarks.append(_GROUP_OVERAGE)
    listed = groups if isinstance(groups, list) else [groups]
    return Person(
        name=normalize_name(name),
        email=email,
        groups=frozenset(each for each in listed if isinstance(each, str)),
        remarks=tuple(remarks),
    )


def parse_person(text: str) -> str:
    """Return the recorded name of a person who is given by name or as an actor."""
    return normalize_name(text.removeprefix(of_person("")))


def match_rules(person: Person, rules: Iterable[AccessRule]) -> list[AccessRule]:
    """Return the rules that apply to a person, in order. Raises `Forbidden` (`no_access`) if there is none."""
    matching = [rule for rule in rules if rule.group in person.groups or _matches_address(rule, person.email)]
    if matching:
        return matching
    address = f"the address {person.email}" if person.email else "no verified email address"
    groups = f"the groups {', '.join(sorted(person.groups)[:20])}" if person.groups else "no groups"
    report = "; ".join((f"the identity provider reported {address} and {groups}", *person.remarks))
    hint = f"ask an administrator to add you; {report}"
    raise Forbidden("your account has no access to OAH", code="no_access", hint=hint)


def highest_scope(scopes: Iterable[Scope]) -> Scope:
    """Return the scope that implies the others."""
    return max(scopes, key=list(Scope).index)


def _read_verified_address(claims: Mapping[str, object]) -> str | None:
    address = claims.get("email")
    is_verified = claims.get("email_verified") in (True, "true")  # Amazon Cognito sends a string.
    return normalize_name(address) if isinstance(address, str) and "@" in address and is_verified else None


def _is_personal_google_account(claims: Mapping[str, object], address: str) -> bool:
    """Return whether this is a Google account with an outside address, which no organisation manages (claim `hd`).

    Google verifies such an address only at registration. The account's owner may have lost the mailbox since then.
    """
    return claims.get("iss") in _GOOGLE_ISSUERS and not claims.get("hd") and not address.endswith(_GOOGLE_MAIL)


def _has_group_overage(claims: Mapping[str, object], groups_claim: str) -> bool:
    """Return whether the provider has replaced the groups with a reference, as Entra ID does above 200."""
    references = claims.get("_claim_names")
    return (isinstance(references, dict) and groups_claim in references) or bool(claims.get("hasgroups"))


def _find_claim(claims: Mapping[str, object], path: str) -> object:
    """Return the claim of that exact name, which may be a URL, or else the one at a dotted path."""
    if path in claims:
        return claims[path]
    name, _, rest = path.partition(".")
    inner = claims.get(name)
    return _find_claim(inner, rest) if isinstance(inner, dict) else None


def _matches_address(rule: AccessRule, address: str | None) -> bool:
    if rule.email is None or address is None:
        return False
    return normalize_name(rule.email) in (address, f"*@{address.rpartition('@')[2]}")

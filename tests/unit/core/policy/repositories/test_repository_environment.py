"""Test how a repository's file is read and combined with the stored definition."""

import tomllib

import pytest

from oah.core.model.repositories.environment_file import FILE_NAME, MAX_FILE_BYTES, EnvironmentFile
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.repositories.repository_environment import (
    DEFAULTS,
    STORED,
    WATCH,
    Setting,
    choose_file_ref,
    describe_setup_context,
    describe_situation,
    list_file_paths,
    resolve_environment,
)
from oah.core.specs.environment_file import parse_environment_file, read_file_text
from oah.errors import InvalidRequest

TEXT = '''\
setup = """
make
make café
"""
setup_inputs = "lock"
check = ["lint", "test"]

[env]
A = 1
B = true
'''


def parse(content):
    return parse_environment_file("f.toml", read_file_text("f.toml", content), with_places=True)


def resolve(defaults=None, stored_env=None, **fields):
    stored = GitRepository(url="https://a.test/b", name="b", **fields)
    return resolve_environment(
        stored, parse(TEXT.encode()), stored_env=stored_env or {}, defaults=defaults or {}, watch={}
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_file_is_read_as_editors_save_it(encoding, ending):
    file = parse(TEXT.replace("\n", ending).encode(encoding))
    assert (file.setup, file.setup_inputs, file.check) == ("make\nmake café", ["lock"], "lint\ntest")
    assert (file.env, file.places["check"]) == ({"A": "1", "B": "true"}, "f.toml, line 6")


@pytest.mark.parametrize(
    ("line", "problem", "remedy"),
    [
        (b'chek = "a"', "did you mean 'check'", "fields are"),
        (b"check = make test", "Invalid value", "double quotes"),
        (b"check: make", "Expected '='", "not YAML"),
        ("check = \u201cmake\u201d".encode(), "Invalid value", "typographic"),
        (b'check = "grep \\d"', "", "single quotes"),
        (b'check = "caf\xe9"', "not valid UTF-8", "save it as UTF-8"),
        ('check = "make\u00a0test"'.encode(), "no-break space", "ordinary space"),
        (b"check = 1", "check: ", "fields are"),
        (b'setup_inputs = [\n"a",\n"../b"]', "below the top", "fields are"),
        (b'reads = ["https://a.test/b"]', "not its URL", "fields are"),
        (b'env.check = "a"', "among the variables", "above [env]"),
        pytest.param(b"env.A = 0x" + b"f" * 9000, "not a text", "double quotes", id="long number"),
        (b"env.PYTHON = 3.10", "not a text", "double quotes"),
        (b'env.KEY = { secret = "A" }', "a secret", "oah repo set"),
        (b'env.https_proxy = "a"', "cannot set", "oah repo set"),
        *(
            (b'%b = "a"' % name, "cannot set", "oah repo set")
            for name in (b"secret", b"allowed_hosts", b"setup_hosts", b"pool", b"permissions", b"agent")
        ),
    ],
)
def test_mistake_names_the_file_the_line_and_the_remedy(line, problem, remedy):
    with pytest.raises(InvalidRequest) as refused:
        parse(b'setup = """\ncheck = x\n"""\n%b\ninstructions = "b"' % line)
    assert refused.value.message.startswith("f.toml, line 4: ")
    assert (problem in refused.value.message, remedy in refused.value.hint) == (True, True)


def fill(line, *, start="", end=""):
    """Return the largest allowed file that repeats a line, in which `{}` is its number."""
    count = (MAX_FILE_BYTES - len(start + end) - 20) // len(line.format("00000"))
    return start + "".join(line.format(f"{number:05}") for number in range(count)) + end


@pytest.mark.parametrize("mistake", ["", "X = 3.10\n"], ids=["valid", "invalid"])
@pytest.mark.parametrize(
    "text",
    [
        fill("a = [{}\n", start='[env]\nTEXT = """\n', end='"""\nA = 1\n'),
        fill('"[", # "\n', start="check = [\n", end="]\n[env]\n"),
        fill("A{} = 1\n", start="[env]\n"),
    ],
    ids=["text", "list", "variables"],
)
def test_largest_file_is_parsed_once(text, mistake, monkeypatch):
    parsed, loads = [], tomllib.loads
    monkeypatch.setattr(tomllib, "loads", lambda text: parsed.append(text) or loads(text))
    try:
        place = max(parse((text + mistake).encode()).places.values(), key=lambda each: int(each.split()[-1]))
    except InvalidRequest as error:
        place = error.message.partition(":")[0]
    assert (place, len(parsed)) == (f"f.toml, line {(text + mistake).count(chr(10))}", 1)


@pytest.mark.parametrize("form", ["{} = 1", "[{}]", "[[{}]]", "env = {{ {} = 1 }}"])
@pytest.mark.parametrize("part", ["a.", "'a' . ", '"".'])
@pytest.mark.parametrize("count", [4, 4000])
def test_long_dotted_key_is_refused_before_the_parser(form, part, count, monkeypatch):
    monkeypatch.delattr(tomllib, "loads")
    with pytest.raises(InvalidRequest, match="line 2: a key has more than 4 parts"):
        parse(f"# a.b\n{form.format(part * count + 'a')}".encode())


def test_dots_quotes_and_brackets_in_texts_do_not_disturb_the_places():
    dots = "a." * 40
    lines = [
        f"# {dots} it's [",
        f"check = '{dots} \\'",
        'setup = """[',
        '\\""" #"""""',
        "",
        "[ 'env' ] # ]",
        '"\\u0041" = 1',
    ]
    assert parse("\n".join(lines).encode()).places == {
        name: f"f.toml, line {number}" for name, number in (("check", 2), ("setup", 3), ("env", 6), ("env.A", 7))
    }


def test_stored_values_win_and_each_value_has_its_source():
    result = resolve({"env": {"A": "default", "C": "default"}}, {"C": "stored"}, check="")
    assert {each.name: (each.value, each.source) for each in result.settings} == {
        "setup": ("make\nmake café", "f.toml, line 1"),
        "setup_inputs": (["lock"], "f.toml, line 5"),
        "check": ("", "stored repository"),
        "env.A": ("default", "workspace defaults"),
        "env.B": ("true", "f.toml, line 10"),
        "env.C": ("stored", "stored repository"),
    }
    assert (result.repository.variables, result.repository.setup_exports) == ({"B": "true"}, True)


def test_stored_setup_gets_neither_the_files_inputs_nor_exports():
    repository = resolve(setup="mine").repository
    assert (repository.setup, repository.setup_inputs, repository.setup_exports) == ("mine", (), False)


def test_setups_key_changes_only_with_the_new_fields():
    fields = ({}, {"variables": {"A": "1"}}, {"setup_exports": True}, {"reads": ["a"]})
    plain, *others = (str(describe_setup_context(GitRepository(url="", **each))) for each in fields)
    assert (plain, len({plain, *others})) == ("[]", 4)


@pytest.mark.parametrize(
    ("definition", "base", "ref"),
    [
        ({}, "feature", None),
        ({"ref": "stable", "base": "next"}, "feature", "stable"),
        ({"base": "next"}, "feature", "next"),
        ({"environment_branches": ["release/*"]}, "release/1", "release/1"),
        ({"environment_branches": ["release/*"]}, "my-release/1", None),
    ],
)
def test_only_an_allowed_base_supplies_the_file(definition, base, ref):
    assert choose_file_ref(definition, base) == ref


def combine(file, defaults=None, watch=None, **fields):
    stored = GitRepository(url="https://a.test/b", name="shop", **fields)
    return resolve_environment(stored, file, stored_env={}, defaults=defaults or {}, watch=watch or {})


def test_file_supplies_what_the_stored_repository_lacks():
    result = combine(EnvironmentFile(setup="make", setup_inputs=["lock"], check="test", env={"A": "1"}))
    repository = result.repository
    assert (repository.setup, repository.setup_inputs, repository.check) == ("make", ["lock"], "test")
    assert (result.instructions, result.warnings, {each.source for each in result.settings}) == ("", [], {FILE_NAME})


@pytest.mark.parametrize(("places", "source"), [({}, FILE_NAME), ({"instructions": "line 3"}, "line 3")])
def test_files_instructions_are_added_to_the_stored_ones(places, source):
    result = combine(EnvironmentFile(instructions="Use tabs", places=places), {"instructions": "Be brief"})
    assert result.instructions == "Use tabs"
    assert result.settings == [
        Setting("instructions", "Be brief", DEFAULTS),
        Setting("instructions", "Use tabs", source),
    ]


@pytest.mark.parametrize(
    ("watch", "value", "source"),
    [
        ({}, ["a.test"], DEFAULTS),
        ({"allowed_hosts": ["b.test"]}, ["b.test"], WATCH),
        ({"allowed_hosts": []}, "none", WATCH),
    ],
)
def test_watchs_hosts_replace_the_defaults(watch, value, source):
    result = combine(EnvironmentFile(), {"allowed_hosts": ["a.test"]}, watch, setup_hosts=["c.test"])
    assert result.settings == [Setting("setup_hosts", ["c.test"], STORED), Setting("allowed_hosts", value, source)]


@pytest.mark.parametrize(("places", "place"), [({}, FILE_NAME), ({"reads": "line 3"}, "line 3")])
def test_file_grants_no_repository_and_the_warning_has_the_command_that_does(places, place):
    result = combine(EnvironmentFile(reads=["docs", "protos"], places=places), reads=["web", "docs"])
    [warning] = result.warnings
    problem, _, arguments = warning.partition("oah repo set ")
    assert problem.startswith(f"{place}: ") and "protos" in problem
    assert (arguments, result.repository.reads) == ("shop --read web --read docs --read protos", ["web", "docs"])


def test_file_in_the_sessions_directory_is_preferred():
    assert list_file_paths({}) == [FILE_NAME]
    assert list_file_paths({"directory": "api"}) == [f"api/{FILE_NAME}", FILE_NAME]


def describe(repository=None, **facts):
    facts = {"has_failed_setup": False, "base_branch": None, "hosts": None, "other_repositories": (), **facts}
    return describe_situation(GitRepository(url="", **repository or {}), **facts)


def test_situation_has_one_line_for_each_known_fact():
    commands = {"setup": "make deps", "check": "make test"}
    text = describe(commands, base_branch="next", hosts=["a.test", "b.test"], other_repositories=["docs", "protos"])
    facts = ("`make deps`", "`make test`", "origin/next", "a.test, b.test", "docs, protos")
    assert all(fact in line for fact, line in zip(facts, text.splitlines(), strict=True))
    assert describe() == describe(has_failed_setup=True) == ""
    assert "no host" in describe(hosts=[])


@pytest.mark.parametrize(
    ("has_failed", "exports", "words"), [(True, True, "failed"), (False, True, "are set"), (False, False, "not set")]
)
def test_situation_says_what_the_setup_has_left(has_failed, exports, words):
    text = describe({"setup": "make deps", "setup_exports": exports}, has_failed_setup=has_failed)
    assert words in text and "`make deps`" in text


@pytest.mark.parametrize(
    ("command", "quoted"),
    [
        ("a\nb", "\n```sh\na\nb\n```"),
        ("echo `date`", "\n```sh\necho `date`\n```"),
        ("x" * 1_000, f" `{'x' * 1_000}`"),
        ("x" * 1_001, f" `{'x' * 1_000} [...]`"),
    ],
    ids=["lines", "backticks", "longest", "too long"],
)
def test_command_is_quoted_as_code(command, quoted):
    assert describe({"check": command}).endswith(quoted)

"""Every module that compiles or evaluates a text states what bounds the work.

The fairness page lists the same bounds for users. Patterns that OAH itself defines are not covered.
"""

import ast
import re

from tests.support.source import PACKAGE, calls, dotted, nodes, python, tree

EVALUATORS = (
    *("jsonschema_rs", "re2", "regex", "fnmatch", "cronsim", "markdown_it", "jmespath", "difflib", "tomllib"),
    *("yaml", "jinja2", "string.Template"),
    *(f"oah.core.parsing.structured_output.{name}" for name in ("compile_schema", "evaluate")),
)
BOUNDS = {
    "A disposable process limits CPU time and memory.": "core/parsing/structured_output adapters/schemas/child",
    "Only a plain schema is compiled.": "core/specs/run core/dialogue/protocol/forms",
    "RE2 runs in linear time, and limits a pattern's memory.": """
        adapters/agents/terminal/matching adapters/agents/terminal/secret_filter adapters/agents/tool_guard
    """,
    "fnmatch does not backtrack.": """
        files/operations core/parsing/git_glob core/policy/providers/choice features/changes/rules/requests
        core/policy/repositories/variables core/policy/repositories/dependencies
        core/policy/repositories/sensitive_files core/policy/repositories/repository_environment
        core/policy/delegation/merges core/policy/delegation/inheritance core/policy/sessions/path_rules
        core/policy/delegation/workplace
        adapters/agents/drivers/settings_keys adapters/homes/snapshots/scan adapters/homes/repairs
    """,
    "The expression has at most 200 characters, and the search ends after 50 years.": """
        features/schedules/services/cron_times
    """,
    "The text is cut, and its nesting is limited.": """
        core/parsing/markdown/incoming core/parsing/markdown/outgoing core/parsing/markdown/writer
    """,
    "Long texts get a single hunk.": "core/parsing/patch",
    "The text is compared with a few known names.": "core/parsing/names",
    "The length of keys is checked first.": "core/parsing/toml_file",
    "The text comes from the operator, or from the user who started the process.": """
        adapters/agents/profile_inheritance adapters/agents/logs/expressions
        core/dialogue/user_extensions core/dialogue/user_settings core/dialogue/transcripts/resume_rules
    """,
    "The pattern is one of OAH's own, or consists of escaped text.": """
        core/parsing/toml_file core/parsing/ci_log core/parsing/secret_mask features/watches/rules/prompts
        adapters/agents/drivers/marker adapters/forge/projects/gitea adapters/git/transport adapters/git/tree_reader
        adapters/homes/snapshots/overlay bus/brokers/rocketmq/url core/dialogue/transcripts/relocation
    """,
}
_PATTERN_CALL = re.compile(r"re\.(compile|search|match|fullmatch|sub|subn|findall|finditer|split)")


def list_imports(path):
    for node in nodes(tree(path)):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{each.name}" for each in node.names)


def has_variable(node):
    """Return whether an expression uses anything but literals, constants and escaped text."""
    if isinstance(node, ast.Call) and dotted(node.func) == "re.escape":
        return False
    if isinstance(node, ast.Name):
        return not node.id.isupper()
    return any(map(has_variable, ast.iter_child_nodes(node)))


def evaluates_text(path):
    imports_evaluator = any(f"{name}.".startswith(f"{each}.") for name in list_imports(path) for each in EVALUATORS)
    patterns = (call.args[0] for call in calls(path) if call.args and _PATTERN_CALL.fullmatch(dotted(call.func)))
    return imports_evaluator or any(map(has_variable, patterns))


def test_every_evaluation_in_a_shared_process_has_a_bound():
    modules = {str(path.relative_to(PACKAGE).with_suffix("")): path for path in python()}
    shared = {name: path for name, path in modules.items() if not name.startswith(("cli/", "client/", "testing/"))}
    assert {name for name, path in shared.items() if evaluates_text(path)} == set(" ".join(BOUNDS.values()).split())

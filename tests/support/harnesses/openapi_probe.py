"""Send seeded schemathesis requests to every operation, and print the failures as JSON.

This program runs in an environment of its own, because schemathesis would hold back one of OAH's libraries. It reads
the API's `url` and `key`, the `existing` object for each path parameter and the number of `examples` from its input.
"""

import json
import sys

import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis.core.failures import FailureGroup

CHECKS = ["status_code_conformance", "content_type_conformance", "response_schema_conformance"]


def probe(*, url, key, existing, examples):
    schemathesis.checks.load_all_checks()
    checks = [getattr(schemathesis.checks, name) for name in CHECKS]
    failures, succeeded = {}, set()

    def exercise(operation):
        @seed(1)
        @settings(
            max_examples=examples,
            database=None,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(operation.as_strategy())
        def send(case):
            case.path_parameters = {name: existing.get(name, value) for name, value in case.path_parameters.items()}
            for values in (case.body, case.query):
                if isinstance(values, dict):
                    values.update(
                        {name: value for name, value in (("url", url), ("wait_seconds", 0)) if name in values}
                    )
            response = case.call(headers={"Authorization": f"Bearer {key}"}, timeout=120)
            if response.status_code < 300:
                succeeded.add(operation.label)
            try:
                case.validate_response(response, checks=checks)  # 500 is not a declared status, so it fails too.
            except FailureGroup as error:
                failures[operation.label] = str(error)

        send()

    schema = schemathesis.openapi.from_url(f"{url}/openapi.json", timeout=120)
    operations = [result.ok() for result in schema.get_all_operations()]
    for operation in sorted(operations, key=lambda each: (each.method.upper() == "DELETE", -len(each.path))):
        endless = "text/event-stream" in str(operation.definition.raw["responses"])
        if not endless:
            exercise(operation)
    return {"failures": list(failures.values()), "succeeded": len(succeeded), "operations": len(operations)}


if __name__ == "__main__":
    print(json.dumps(probe(**json.load(sys.stdin))))

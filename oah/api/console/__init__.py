"""The web console: static ES modules that call the public API, and the routes that serve them.

`static` has one ES module per page and no build step, so edit a file and reload. JSDoc comments give API responses
their types from the OpenAPI document, and `tests/system/console/api.d.ts` defines the names.

- Browser tests: `make test-system ARGS=tests/system/test_console.py`
- Linter, unit tests and type check: `make test-system ARGS="tests/system/test_repository_tools.py -k console"`
- Refresh the vendored libraries and their licences: `oah/api/console/vendor.sh`
- Compare lists at 1,000 and 100,000 runs: `python -m benchmarks.lists`
"""

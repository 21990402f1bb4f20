from oah.core.policy.monitoring.undeleted_files import find_undeleted_files
from tests.support.samples.breakers import worker_value


def test_each_directory_is_named_once_with_a_worker_that_has_it():
    workers = [
        worker_value("c", undeleted=("/shared/.gone-1",)),
        worker_value("b", undeleted=("/shared/.gone-1", "/my data/.gone-2")),
        worker_value("a"),
    ]
    [problem] = find_undeleted_files(workers)
    assert (problem.culprit, problem.commands) == ("b", ("sudo rm -rf /shared/.gone-1 '/my data/.gone-2'",))

"""Call a function in a forked child, as a preloading web server would."""

import multiprocessing


def call_in_child(function):
    context = multiprocessing.get_context("fork")
    results = context.SimpleQueue()
    child = context.Process(target=lambda: results.put(function()), daemon=True)
    child.start()
    child.join()
    assert child.exitcode == 0
    return results.get()

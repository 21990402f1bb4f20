"""Count the requests of one account or installation as GitHub does, and refuse those beyond its limits."""

from collections import deque

HOUR = 3600
POINTS_PER_MINUTE = 900
"""A read costs one point, also if it is answered with 304. A write costs five."""
CREATIONS = {60: 80, HOUR: 500}
"""The comments and other objects that can be created within a number of seconds."""


class Limits:
    """REST and GraphQL have an hourly quota each. `counted` has the time and the resource of each counted request."""

    def __init__(self, clock):
        self.clock, self.limit, self.counted, self.refused = clock, 5000, [], 0
        self._periods, self._points, self.creations = {}, deque(), deque()

    def install_app(self, repositories):
        """An installation with more than 20 repositories gets 50 more requests for each, up to 12,500."""
        if repositories > 20:
            self.limit = min(5000 + 50 * repositories, 12_500)

    def refuse(self, method, resource):
        """Return the status, headers and document of a refusal, or None."""
        now, is_write = self.clock.seconds, method != "GET" and resource == "core"
        self._points.extend([now] * (5 if is_write else 1))
        while self._points[0] <= now - 60:
            self._points.popleft()
        creates = is_write and method == "POST"
        is_creating_fast = creates and any(
            sum(each > now - seconds for each in self.creations) >= most for seconds, most in CREATIONS.items()
        )
        if len(self._points) > POINTS_PER_MINUTE or is_creating_fast:
            self.refused += 1
            return 403, {"Retry-After": "60"}, {"message": "You have exceeded a secondary rate limit."}
        if self._period(resource)[1] >= self.limit:
            self.refused += 1
            if resource == "graphql":
                return 200, {}, {"errors": [{"type": "RATE_LIMITED", "message": "API rate limit exceeded"}]}
            return 403, {}, {"message": "API rate limit exceeded"}
        if creates:
            self.creations.append(now)
        return None

    def count(self, resource, requests=1):
        """Count requests. Each of OAH's GraphQL queries has at most 100 connections, and so costs one point."""
        self._period(resource)[1] += requests
        self.counted += [(self.clock.seconds, resource)] * requests

    def headers(self, resource):
        reset, used = self._period(resource)
        values = {"limit": self.limit, "remaining": max(self.limit - used, 0), "reset": reset, "resource": resource}
        return {f"x-ratelimit-{name}": str(value) for name, value in values.items()}

    def _period(self, resource):
        if resource not in self._periods or self._periods[resource][0] <= self.clock.seconds:
            self._periods[resource] = [int(self.clock.seconds) + HOUR, 0]
        return self._periods[resource]

# Images that the tests need besides OAH's own, built without a registry.

FROM python:3.15-slim AS pause
ENTRYPOINT ["sleep", "infinity"]

# Stands in for the official images of PostgreSQL and Valkey.
FROM python:3.15-slim AS stores
RUN groupadd --gid 999 postgres && useradd --uid 999 --gid postgres postgres \
 && apt-get update && apt-get install --yes --no-install-recommends postgresql redis-server \
 && ln -sf /usr/lib/postgresql/*/bin/* /usr/local/bin/ \
 && printf '#!/bin/sh\nexec redis-server "$@"\n' > /usr/local/bin/valkey-server && chmod +x /usr/local/bin/valkey-server
COPY entrypoint.sh /
ENV PGDATA=/var/lib/postgresql/data
ENTRYPOINT ["bash", "/entrypoint.sh"]
CMD ["postgres"]

FROM oah-agents AS oah-java
USER 0:0
RUN apt-get update \
 && apt-get install --yes --no-install-recommends default-jdk-headless junit5 libmaven-compiler-plugin-java maven postgresql-client
COPY settings.xml /home/agent/.m2/
USER 10001:10001

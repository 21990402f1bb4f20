"""Point Java's build tools at the session's home. They ignore `HOME`, and use the home in the user database."""

import functools
import os
import pwd


def build_java_env(home: str | None, uid: int | None) -> dict[str, str]:
    """Return the variables that point Gradle, Maven and sbt at `home`.

    Return none if the user `uid` owns a home directory, because that may hold the settings of these tools.
    """
    if home is None or _owns_home(os.geteuid() if uid is None else uid):
        return {}
    return {"GRADLE_USER_HOME": f"{home}/.gradle", "MAVEN_USER_HOME": f"{home}/.m2", "SBT_OPTS": f"-Duser.home={home}"}


@functools.cache
def _owns_home(uid: int) -> bool:
    try:
        return os.stat(pwd.getpwuid(uid).pw_dir).st_uid == uid
    except KeyError, OSError:
        return False

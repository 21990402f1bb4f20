"""Warn a person who closes a session whose files are not saved."""

from oah.cli.errors import print_warning
lazy from oah.core import documents


def warn_about_unsaved_files(closed: documents.Session) -> None:
    """Say when the only copy of a closed session's files is deleted, and how to prevent that."""
    unsaved = [each["message"] for each in closed.get("file_warnings") or () if each["code"] == "files_not_saved"]
    if unsaved:
        print_warning(
            f"session {closed['id']} has files that were not saved: {'; '.join(unsaved)}. Retention will delete their"
            " only copy, and a single-use pool deletes it after an hour"
            f" (hint: keep them with `oah session reopen {closed['id']}`)"
        )

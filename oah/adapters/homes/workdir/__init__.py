"""Access to the working directories of sessions: git diffs and file transfer."""

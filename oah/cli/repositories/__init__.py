"""Work with git repositories: the user's own checkout, and those that a workspace stores."""

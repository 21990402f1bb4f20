"""Store interfaces for commanding, restarting and scaling workers."""

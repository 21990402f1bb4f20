"""The controller process, which runs recovery, maintenance and scaling services while it is the leader."""

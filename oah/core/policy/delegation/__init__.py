"""Rules and messages for delegation, in which a *lead* agent gives tasks to named sessions, its *children*."""

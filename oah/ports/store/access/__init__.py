"""Store interfaces for sign-ins, secrets and the audit log."""

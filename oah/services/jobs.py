"""Keep the documented import `oah.services.jobs.ask` working."""

from oah.services.maintenance.jobs import ask

__all__ = ["ask"]

"""Programs that OAH is compared with."""

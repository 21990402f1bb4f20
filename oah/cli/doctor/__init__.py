"""The `oah doctor` command and the checks that it runs."""

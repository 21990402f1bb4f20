"""Benchmarks that print JSON: `python -m benchmarks [NAME ...] [--quick] [--out FILE]`.

Results state what was measured, the servers and the durability settings. Compare ratios within one run, because
absolute numbers vary between machines.
"""

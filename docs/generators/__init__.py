"""Generate the reference pages from the code. `make reference` runs these modules."""

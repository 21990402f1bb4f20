"""Transactions, row mapping, pagination and error translation for all repositories."""

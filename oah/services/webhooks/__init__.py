"""Use cases for webhook endpoints and the delivery of events to them."""

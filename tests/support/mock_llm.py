"""The mock model server that tests point real agent programs at."""

from oah.adapters.mock_model import ERRORS, MODEL, TOKENS, WRONG_KEY, MockModel, ModelRequest, mock_model

__all__ = ["ERRORS", "MODEL", "TOKENS", "WRONG_KEY", "MockModel", "ModelRequest", "mock_model"]

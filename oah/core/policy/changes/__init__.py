"""Pure decisions about named changes: their repositories, states, actions and pace."""

"""Settings of the Slack bridge."""

from pydantic import Field, SecretStr

from oah.settings.section import Section


class SlackSettings(Section):
    """The tokens of `oah slack run`, which needs the `slack` extra."""

    bot_token: SecretStr | None = None
    """The app's bot token, which starts with `xoxb-`."""
    app_token: SecretStr | None = None
    """An app-level token with the scope `connections:write`, which starts with `xapp-`."""
    api_url: str = Field(
        default="https://slack.com/api/", pattern=r"^(https://|http://(127\.0\.0\.1|localhost)[:/])\S*/$"
    )
    """Address of Slack's Web API, with a final slash."""

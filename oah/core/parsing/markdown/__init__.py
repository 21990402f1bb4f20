"""Parse the Markdown of a forge, and write it again without its hidden or active parts."""

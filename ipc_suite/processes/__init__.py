"""Commands that run other commands: pipelines, and a supervisor."""

"""The pages of the HTTP port: health checks, metrics and the status page."""

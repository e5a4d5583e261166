"""An HTTP/1.1 and HTTP/2 server that passes requests to one handler and enforces quotas.

The package is independent of the store. A handler takes a `requests.HttpRequest` and returns a
`messages.HttpResponse`.
"""

"""An HTTP/1.1 and HTTP/2 server that passes requests to one handler, and limits its clients.

It does not depend on the store. A handler gets a `requests.HttpRequest`, and returns a
`messages.HttpResponse`.
"""

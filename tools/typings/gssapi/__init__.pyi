from . import exceptions as exceptions
from . import raw as raw

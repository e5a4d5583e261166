"""A client for laboratory instruments that support VXI-11.

    from rpcgen_py.vxi11 import Instrument

    print(Instrument("192.168.1.20").ask("*IDN?"))

The modules, classes and methods have the same names as in python-vxi11.
"""

from rpcgen_py.vxi11 import rpc, vxi11
from rpcgen_py.vxi11.vxi11 import Instrument, Vxi11Exception, list_devices

__all__ = ["Instrument", "Vxi11Exception", "list_devices", "rpc", "vxi11"]

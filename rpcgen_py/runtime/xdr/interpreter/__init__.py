"""The interpreter of XDR types: it encodes and decodes values by walking a type's description.

Its contract:

1. It is deliberately simple. Generated codecs are tested against it, byte for byte, and it explains
   their errors.
2. Values are plain Python objects: `dict`, `list`, `int`, … A union is a dict of its discriminant
   and the field of its arm. A linked list is a list.
3. The limits are those of generated code: the declared maximum lengths, a limit where none is
   declared (`<>`), and a maximum depth. Linked lists can have any length.
"""

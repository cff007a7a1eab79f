"""The messages that nodes exchange, and their encoding.

A message is a frozen msgspec struct whose field types carry their bounds, so decoding is also validation. Fields
are encoded by position and only ever appended, which lets releases interoperate. Read `codec` first, then
`messages`; docs/protocol.md is the specification.
"""

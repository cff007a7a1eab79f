"""The data path of a gateway.

    client ─► ClientConnection ─► RequestReader ─► HttpExchange ─► BackendConnection ─► backend
    client ◄─ ClientConnection ◄─ HttpExchange ◄─ ResponseReader ◄─ BackendConnection ◄─ backend

Everything runs in the event loop's protocol callbacks: a task, a future and a timer for each request would cost more
than forwarding it. Timeouts come from one periodic pass over all connections (`Proxy.expire`).

Small reads are parsed after the loop's current pass, and most writes wait likewise. Making the system calls of all
connections back to back keeps the CPU's caches warm, and wakes the receivers less often.

llhttp parses both directions, and each message is written anew with framing that the gateway has chosen. So a backend
cannot find other request boundaries than the gateway did. Bodies are streamed: while one side's write buffer is full,
the other side is not read.
"""

@rem Invitations are printed as a zlb-peer command.
@"%~dp0zlb.cmd" peer %*

"""Moved to `zlb.drivers.system`."""

from zlb.drivers.system.durable_files import replace_file as replace_file
from zlb.drivers.system.durable_files import sync_folder as sync_folder
from zlb.drivers.system.locks import claim_file as claim_file
from zlb.drivers.system.locks import lock_file as lock_file
from zlb.drivers.system.locks import lock_folder as lock_folder
from zlb.drivers.system.locks import rewrite_claimed as rewrite_claimed

"""The type of `--address` and `--pay-to`."""

from zlb.cli.options.types import TextType


class PayoutAddressType(TextType[str]):
    name = "address"

    def parse(self, text: str) -> str:
        from zlb.protocols.mining.addresses import parse_address

        return parse_address(text.strip()).text

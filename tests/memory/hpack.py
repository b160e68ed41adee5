"""HTTP/2's header compression (RFC 7541), without the dynamic table."""

# The Huffman code is canonical, so its lengths define it. Longer codes are for bytes that gRPC's headers never have.
SYMBOLS_BY_LENGTH = {
    5: "012aceiost",
    6: " %-./3456789=A_bdfghlmnpru",
    7: ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: "&*,;XZ",
    10: '!"()?',
    11: "'+|",
    12: "#>",
    13: "\0$@[]~",
    14: "^}",
    15: "<`{",
}


def huffman_table() -> dict[str, str]:
    """Maps each code, written in binary digits, to its symbol."""
    table = {}
    code = 0
    for length in range(1, max(SYMBOLS_BY_LENGTH) + 1):
        code <<= 1
        for symbol in SYMBOLS_BY_LENGTH.get(length, ""):
            table[f"{code:0{length}b}"] = symbol
            code += 1
    return table


HUFFMAN = huffman_table()


def encode(headers: dict[str, str]) -> bytes:
    return b"".join(b"\0" + encode_string(name) + encode_string(value) for name, value in headers.items())


def encode_string(text: str) -> bytes:
    if len(text) < 127:
        return bytes([len(text)]) + text.encode()
    prefix = bytearray([127])
    rest = len(text) - 127
    while rest >= 128:
        prefix.append(rest & 127 | 128)
        rest >>= 7
    prefix.append(rest)
    return bytes(prefix) + text.encode()


def decode(block: bytes) -> dict[str, str]:
    """Returns the headers whose names are spelled out, as those of gRPC's status are."""
    reader = Reader(block)
    headers = {}
    while reader.position < len(block):
        first = block[reader.position]
        if first & 0x80:
            reader.integer(7)
        elif first & 0xE0 == 0x20:
            reader.integer(5)
        elif reader.integer(6 if first & 0x40 else 4):
            reader.string()
        else:
            name = reader.string()
            headers[name] = reader.string()
    return headers


class Reader:
    def __init__(self, block: bytes) -> None:
        self.block = block
        self.position = 0

    def byte(self) -> int:
        self.position += 1
        return self.block[self.position - 1]

    def integer(self, prefix_bits: int) -> int:
        mask = (1 << prefix_bits) - 1
        value = self.byte() & mask
        has_more = value == mask
        shift = 0
        while has_more:
            byte = self.byte()
            value += (byte & 127) << shift
            shift += 7
            has_more = byte >= 128
        return value

    def string(self) -> str:
        is_compressed = self.block[self.position] & 0x80
        length = self.integer(7)
        data = self.block[self.position : self.position + length]
        self.position += length
        return decompress(data) if is_compressed else data.decode()


def decompress(data: bytes) -> str:
    text = ""
    code = ""
    for digit in "".join(f"{byte:08b}" for byte in data):
        code += digit
        if code in HUFFMAN:
            text += HUFFMAN[code]
            code = ""
    return text

"""A kernel in plain Python: it finds integers whose CRC-32 ends in zero bits."""

from zlib import crc32

from zlb.kernels import Found, Hit, KernelError

POLL_EVERY = 5_000  # this many integers take plain Python a few milliseconds


class Crc32Kernel:
    name = "crc32"

    def validate(self, params, ranges):
        difficulty = params.get("difficulty")
        if set(params) != {"difficulty"} or type(difficulty) is not int or not 0 <= difficulty <= 32:
            raise KernelError("crc32 takes one parameter: difficulty, an integer from 0 to 32")
        for start, stop in ranges:
            if type(start) is not int or type(stop) is not int or not 0 <= start <= stop <= 2**64:
                raise KernelError("crc32 searches integers from 0 to 2**64")

    def tests_per_hit(self, params):
        self.validate(params, [])
        return 2.0 ** params["difficulty"]

    def checker(self, params):
        self.validate(params, [])
        return lambda n: crc_if_hit(n, params["difficulty"]) if 0 <= n < 2**64 else None

    def prepare(self, params):
        self.validate(params, [])
        return Crc32Search(params["difficulty"])


class Crc32Search:
    def __init__(self, difficulty):
        self.difficulty = difficulty

    def search(self, start, stop, stop_flag, hits_max):
        CRC32.validate({"difficulty": self.difficulty}, [(start, stop)])
        if hits_max < 1:
            raise KernelError("hits_max must be at least 1")
        hits = []
        for n in range(start, stop):
            if (n - start) % POLL_EVERY == 0 and stop_flag[0]:
                return Found(n, tuple(hits))
            if (digest := crc_if_hit(n, self.difficulty)) is not None:
                hits.append(Hit(n, digest))
                if len(hits) == hits_max:
                    return Found(n + 1, tuple(hits))
        return Found(stop, tuple(hits))


def crc_if_hit(n, difficulty):
    crc = crc32(b"%d" % n)
    return crc.to_bytes(4, "big") if crc % 2**difficulty == 0 else None


CRC32 = Crc32Kernel()

"""A second implementation of the ledger's encodings, written from ledger-rules.md alone.

It shows that the document is enough to sign commands without our client. `vectors` prints the
document's test vectors with their names; `command` writes the bytes of a signed command for any
cluster.

usage: second.py vectors
       second.py command CLUSTER ACCOUNT NONCE SECRET ACTION ARGUMENTS

SECRET is 64 hexadecimal digits, ARGUMENTS a JSON array in the order of the action's arguments.
"""

import json
import sys
import uuid
from hashlib import sha256
from struct import pack

from nacl.signing import SigningKey

LETTERS = ".12345abcdefghijklmnopqrstuvwxyz"


def u16(value):
    return pack("<H", value)


def u32(value):
    return pack("<I", value)


def u64(value):
    return pack("<Q", value)


def name(text):
    assert 1 <= len(text) <= 13 and not text.endswith("."), f"invalid name '{text}'"
    *most, last = [LETTERS.index(letter) for letter in text.ljust(13, ".")]
    assert last < 16, f"the last letter of '{text}' has more than 4 bits"
    return u64(sum(value << (59 - 5 * place) for place, value in enumerate(most)) + last)


def identity(text):
    value = uuid.UUID(text).int
    return u64(value >> 64) + u64(value & (2**64 - 1))


def key(text):
    return bytes.fromhex(text)


def string(text):
    return u32(len(text.encode())) + text.encode()


def asset(text):
    number, code = text.split(" ")
    _, _, decimals = number.partition(".")
    return pack("<qB7s", int(number.replace(".", "")), len(decimals), code.encode())


def rate(text):
    return asset(text.removesuffix("/cpu-hour"))


def optional(encode):
    return lambda value: b"\0" if value is None else b"\1" + encode(value)


def listed(encode):
    return lambda values: u32(len(values)) + b"".join(map(encode, values))


# Together, these actions cover all argument types whose description could be misread.
ACTIONS = {
    "regaccount": (0x0001, [name, key, u16, string, string, string]),
    "toktransfer": (0x0007, [name, name, name, asset, string]),
    "newjob": (0x0106, [name, name, u64]),
    "addprotocol": (0x0201, [string, name, name, string, name, asset, name, rate, rate]),
    "buyContract": (0x0305, [u32, u64, u64, optional(u64), string, listed(name)]),
}


def message_of(cluster, account, nonce, action, arguments):
    kind, types = ACTIONS[action]
    body = b"".join(encode(argument) for encode, argument in zip(types, arguments, strict=True))
    return (
        b"ZGC1" + identity(cluster) + name(account) + u64(nonce) + u16(kind) + u32(len(body)) + body
    )


def signature_of(message, secret):
    return SigningKey(secret).sign(message).signature


def digest(*parts):
    return sha256(b"".join(parts)).digest()


def block_hash(before, height, messages):
    return digest(b"ZGB1", before, u64(height), digest(*map(digest, messages)))


def vectors():
    cluster = "00112233-4455-6677-8899-aabbccddeeff"
    secrets = {number: bytes([number]) * 32 for number in (1, 2, 3, 4)}
    keys = {number: bytes(SigningKey(secret).verify_key) for number, secret in secrets.items()}
    for number, public in keys.items():
        yield f"K({number})", public

    protocol = ["Pi ⅔", "alice", "alice", "hdfs:///pi", "alice", "500.0000 ZIG", "zgtoken"]
    protocol += ["0.1 ZIG/cpu-hour", "0.5 ZIG/cpu-hour"]
    account = ["dora", keys[4].hex(), 0, "dora@example.org", "", ""]
    transfer = ["zgtoken", "alice", "bob", "12.3456 ZIG", "thanks ✓"]
    purchase = [2, 40, 400, None, "", []]
    messages = {
        "newjob": (1, message_of(cluster, "clusterjobs", 1, "newjob", ["alice", "bob", 250])),
        "addprotocol": (2, message_of(cluster, "alice", 7, "addprotocol", protocol)),
        "regaccount": (4, message_of(cluster, "dora", 1, "regaccount", account)),
        "toktransfer": (2, message_of(cluster, "alice", 9, "toktransfer", transfer)),
        "buyContract": (2, message_of(cluster, "alice", 8, "buyContract", purchase)),
    }
    for vector, (signer, message) in messages.items():
        yield f"{vector}.msg", message
        yield f"{vector}.sig", signature_of(message, secrets[signer])
    yield "buyContract.agreement", digest(b"ZGA1", identity(cluster), name("alice"), u64(8))[-20:]

    _, newjob = messages["newjob"]
    genesis = digest(b"ZGB0", identity(cluster))
    first = block_hash(genesis, 1, [])
    yield "block_hash[0]", genesis
    yield "block_hash[1]", first
    yield "block_hash[2]", block_hash(first, 2, [newjob])
    yield "newjob.digest", digest(newjob)


match sys.argv[1:]:
    case ["vectors"]:
        for vector, value in vectors():
            print(vector, value.hex())
    case ["command", cluster, account, nonce, secret, action, arguments]:
        message = message_of(cluster, account, int(nonce), action, json.loads(arguments))
        sys.stdout.buffer.write(message + signature_of(message, bytes.fromhex(secret)))
    case _:
        sys.exit(__doc__)

"""Verifies an exported key history, as HISTORY.md specifies. Signed entries need `pip install cryptography`."""

import argparse
import base64
import json
import struct
import sys
from hashlib import sha256
from pathlib import Path
from typing import Any

Json = dict[str, Any]


class BrokenChainError(Exception):
    """The first fault in a chain."""


def require(holds: bool, height: int, reason: str) -> None:
    if not holds:
        raise BrokenChainError(f"height {height}: {reason}")


def data(field: str | Json) -> bytes:
    return field.encode() if isinstance(field, str) else base64.b64decode(field["base64"], validate=True)


def unhex(text: str, size: int = 32) -> bytes:
    raw = bytes.fromhex(text)
    if len(raw) != size:
        raise ValueError(f"expected {2 * size} hexadecimal digits")
    return raw


def statement(chain: Json, entry: Json) -> bytes:
    """Returns the bytes that a writer signs."""
    texts = map(data, (chain["keyspace"], chain["key"], entry["operation"]))
    return (
        b"trellis-history-1"
        + b"".join(struct.pack(">Q", len(text)) + text for text in texts)
        + struct.pack(">QQQ", chain["db"], entry["height"], entry["ttl_ms"])
        + unhex(entry["keyspace_id"], 8)
        + unhex(entry["prev_hash"])
        + unhex(entry["value_hash"])
    )


def is_valid_signature(signer: bytes, signature: bytes, message: bytes) -> bool:
    # Imported here so that unsigned chains need only the standard library.
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(signer).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


def verify(chain: Json, trusted_head: bytes | None, signers: list[bytes]) -> None:
    """Raises BrokenChainError at the first fault."""
    height = chain["checkpoint"]["height"]
    last = unhex(chain["checkpoint"]["hash"]) if height else bytes(32)
    expires_at = None
    for entry in chain["entries"]:
        height += 1
        message, value_hash = statement(chain, entry), unhex(entry["value_hash"])
        signer, signature = (bytes.fromhex(entry.get(name) or "") for name in ("signer", "signature"))
        digest = sha256(message + struct.pack(">Q", entry["time_ms"]) + signer + signature).digest()
        require(entry["height"] == height, height, "the entry is missing or out of order")
        require(unhex(entry["hash"]) == digest, height, "the entry does not match its hash")
        require(unhex(entry["prev_hash"]) == last, height, "the entry does not link to the previous one")
        if entry.get("value") is not None:
            require(sha256(data(entry["value"])).digest() == value_hash, height, "the value does not match its hash")
        if signer or signature:
            require(is_valid_signature(signer, signature, message), height, "the signature is invalid")
        if entry["operation"] == "expire":
            matches = (entry["time_ms"], entry["ttl_ms"], value_hash) == (expires_at, 0, sha256().digest())
            require(matches, height, "the expiry does not match the previous entry")
        elif signers:
            require(signer in signers, height, "the entry is not signed by a trusted signer")
        require(last != trusted_head, height, "the entry follows the trusted head")
        last, expires_at = digest, entry["time_ms"] + entry["ttl_ms"] if entry["ttl_ms"] else None
    head = chain["head"]
    require(bool(chain["entries"]) and height >= head["height"], height + 1, "the entry is missing")
    require((height, last) == (head["height"], unhex(head["hash"])), height, "the last entry is not the head")
    require(trusted_head in (None, last), height, "the last entry is not the trusted head")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, help="written by `trellis-cli HOST:PORT history KEY --export FILE`")
    parser.add_argument("--head", type=unhex, help="require the chain to end in this hash")
    parser.add_argument("--signer", type=unhex, action="append", default=[], help="a trusted public key")
    args = parser.parse_args()
    try:
        chain = json.loads(args.file.read_bytes())
        verify(chain, args.head, args.signer)
    except BrokenChainError as fault:
        sys.exit(str(fault))
    except ImportError:
        parser.error("the chain has signatures: run `pip install cryptography`")
    except KeyError as field:
        parser.error(f"{args.file}: missing field {field}")
    except (OSError, ValueError, TypeError, RecursionError, struct.error) as error:
        parser.error(f"{args.file}: {error}")
    heights = f"heights {chain['checkpoint']['height'] + 1} to {chain['head']['height']}"
    print(f"verified {chain['key']!a} in {chain['keyspace']!a}: {heights}, head {unhex(chain['head']['hash']).hex()}")


if __name__ == "__main__":
    main()

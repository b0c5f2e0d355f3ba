"""TLS, passwords, privileges and poolers. In all cases of all themes, holdfast's role is no superuser."""

import socket
import ssl
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.checks.harness import free_port, kill, spawn
from tests.checks.postgres.captured_shop import PARTITIONED, PLAIN, Shop, case, require
from tests.checks.sources.postgres import AS_OWNER, programs

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


def certificate(shop: Shop, name: str, key: str, *more: str) -> Path:
    command = f"openssl req -x509 -nodes -subj /CN={name} -newkey {key} -keyout {name}.key -out {name}.crt"
    subprocess.run([*AS_OWNER, *command.split(), *more], cwd=shop.db.data, check=True, capture_output=True)
    return shop.db.data / f"{name}.crt"


def require_tls(shop: Shop, key: str = P256, host: str = "IP:127.0.0.1") -> None:
    shop.source |= {"tls": True, "tls_roots": str(certificate(shop, "ca", key))}
    extensions = ["-addext", f"subjectAltName={host}", "-addext", "basicConstraints=CA:FALSE"]
    certificate(shop, "server", key, "-CA", "ca.crt", "-CAkey", "ca.key", *extensions)
    shop.db.configure(ssl="on")
    shop.admit("hostssl", "scram-sha-256")


@case()
def tls_and_scram_work_whatever_has_signed_the_certificate(shop: Shop) -> None:
    """Channel binding hashes the certificate as its signature does."""
    for key in (
        f"{P256} -sha384",
        "rsa:2048 -sha512",
        "rsa:2048 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:32",
        "ed25519",
        P256,
    ):
        require_tls(shop, key)
        is_well, said = shop.doctor()
        require(is_well, f"{key}: {said}")
    shop.start()


@case()
def scram_is_bound_to_the_certificate(shop: Shop) -> None:
    """PostgreSQL does not tell which mechanism a client chose, so a mock with its certificate asks."""
    require_tls(shop)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(shop.db.data / "server.crt", shop.db.data / "server.key")
    offer = struct.pack("!I", 10) + b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0"
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(shop.holdfast.patience)
        shop.connect_to(listener.getsockname()[1])
        pool.submit(shop.doctor)
        plain = listener.accept()[0]
        plain.recv(8)
        plain.sendall(b"S")
        with context.wrap_socket(plain, server_side=True) as client:
            client.recv(4096)
            client.sendall(b"R" + struct.pack("!I", len(offer) + 4) + offer)
            require(b"p=tls-server-end-point" in client.recv(4096), "holdfast does not bind the channel")


@case()
def a_server_that_cannot_prove_its_name_is_refused(shop: Shop) -> None:
    shop.source["tls"] = True
    shop.is_refused("(?i)tls")
    require_tls(shop, host="DNS:other.invalid")
    shop.is_refused("certificate")
    require_tls(shop)
    shop.source["tls_roots"] = str(certificate(shop, "other", P256))
    shop.is_refused("certificate")


@case()
def a_wrong_password_is_reported_and_the_right_one_needs_no_restart(shop: Shop) -> None:
    shop.admit("host", "scram-sha-256")
    shop.set_password("mistaken")
    shop.is_refused("password")
    shop.launch()
    shop.reports("password")
    require("mistaken" not in shop.holdfast.log() + shop.incidents(), "the password is shown")
    # SCRAM normalises the ligature.
    shop.run("alter role holdfast password 'ﬁne pässword'")
    shop.set_password("ﬁne pässword")


@case(PLAIN + "alter role holdfast password 'holdfast'", password_encryption="md5")
def md5_works(shop: Shop) -> None:
    shop.admit("host", "md5")
    shop.start()


@case(PLAIN + "revoke all on orders from holdfast; grant select (id, shop, status, amount, at) on orders to holdfast")
def select_on_the_captured_columns_suffices_or_doctor_asks_for_more(shop: Shop) -> None:
    shop.is_repaired_by_advice()
    shop.start()


@case(PARTITIONED + "revoke all on orders_1, orders_2 from holdfast")
def select_on_a_partitioned_table_suffices_for_its_partitions(shop: Shop) -> None:
    shop.start()


@case()
def pgbouncer_works_or_doctor_says_to_connect_directly(shop: Shop) -> None:
    port, file, log = free_port(), shop.db.folder / "pgbouncer.ini", shop.db.folder / "pgbouncer.log"
    file.write_text(
        f"[databases]\nshop = host=127.0.0.1 port={shop.db.port} user=holdfast password=holdfast\n[pgbouncer]\n"
        f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
    )
    shop.callback(kill, spawn([*AS_OWNER, programs("pgbouncer") / "pgbouncer", file], log, shop.db.folder))
    shop.holdfast.until("PgBouncer", lambda: "process up" in log.read_text())
    shop.connect_to(port)
    if shop.doctor()[0]:
        shop.start()
    else:
        shop.is_refused("direct")

"""``ctl trust``: installs or removes the local CA in the trust stores of the browsers and the system."""

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import ca_directory, user_directory
from knarr.ctl.local.trust import stores
from knarr.ctl.local.trust.browsers import find_databases, sudo_user
from knarr.ctl.local.trust.record import (
    BROWSER,
    SYSTEM,
    Entry,
    fingerprint_of,
    locked_record,
    read_record,
    write_record,
)
from knarr.ctl.local.trust.replacement import LEGACY, REMEDY, describe_outdated, may_activate, superseded_entries
from knarr.network.local_ca import ROOT, activate_successor, ensure_ca, ensure_successor, read_ca

NO_STORE = {
    BROWSER: "No browser's database was found. Start your browser once, and run this again.",
    SYSTEM: "No known store of the system was found. 'ctl trust --print' prints the certificate for another one.",
}
OWN_BUNDLES = (
    "requests, httpx and Node have their own CA bundles: set REQUESTS_CA_BUNDLE, SSL_CERT_FILE or NODE_EXTRA_CA_CERTS, "
    "respectively, to the system's (/etc/ssl/certs/ca-certificates.crt on Debian)."
)
REPLACED = (
    "The CA of knarr 0.3 has been replaced, and its key deleted. Run 'ctl down' and 'ctl up' for each cluster that "
    "still runs 0.3, and update the copies that you have made with 'ctl trust --print'."
)
NOT_REPLACED = "the CA of knarr 0.3 stays in use: fix this and run 'ctl trust' again, or skip these stores with --only"


@cli.command()
def trust(
    context: Context,
    undo: bool = cli.option("--undo", help="Remove what this command has added."),
    only: str | None = cli.option(
        "--only", type=cli.choice(BROWSER, SYSTEM), help="Change only this kind of trust store."
    ),
    dry_run: bool = cli.option("--dry-run", help="Print the changes without modifying any trust store."),
    prints: bool = cli.option("--print", help="Print the CA's certificate, for a pod or another program, and exit."),
) -> None:
    """Make your browsers and this system trust the HTTPS URLs of 'ctl dev', and of local Ingresses and Gateways.

    Their certificates come from your own CA, which has name constraints for .localhost and .test. It outlives
    'ctl down --purge', so once is enough. The command prints each change. It needs certutil for Chromium and Firefox,
    and runs sudo for the system's store. Run it with sudo only if you also run 'ctl up' with sudo. It replaces a CA
    that knarr 0.3 has created.

    \b
        ctl trust
        ctl trust --only=browsers
        ctl trust --undo
    """
    kinds = [only] if only else [BROWSER, SYSTEM]
    if prints:
        refuse_with("--print", {"--undo": undo, "--only": only, "--dry-run": dry_run})
    try:
        if prints:
            _print_root(_select_ca(context.layout))
        elif undo:
            with locked_record() if user_directory().exists() else nullcontext():
                remove_everywhere(ca_directory(context.layout), kinds, dry_run)
        else:
            directory = _select_ca(context.layout)
            with locked_record():
                add_everywhere(directory, kinds, dry_run)
    except OSError as err:
        fail(f"cannot use the local CA: {err}")


def add_everywhere(directory: Path, kinds: Collection[str], dry_run: bool = False) -> None:
    """Add the CA in ``directory`` to all trust stores of the given kinds. A CA from knarr 0.3 is replaced.

    If a store fails, the others are still tried before CtlError is raised. May also raise OSError.
    """
    is_legacy = ensure_ca(directory).is_legacy
    source = ensure_successor(directory) if is_legacy else directory
    ca = read_ca(source)
    cli.inform(f"The CA in {directory} is for names that end in .localhost or .test. Keep its key secret.")
    superseded = superseded_entries(ca, _removable_entries(directory, kinds))
    accepted = []
    failed = {}
    for store in _find_stores(kinds, superseded):
        try:
            _add(store, source / ROOT, fingerprint_of(ca.pem), dry_run)
            accepted.append(store.directory)
        except (CtlError, OSError) as err:
            failed[store.directory] = str(err)
    if is_legacy and not may_activate(superseded, accepted, failed):
        _fail_if_any([*failed.values(), NOT_REPLACED])
    if not dry_run:
        activate_successor(directory)
    if is_legacy:
        cli.inform("Would replace the CA of knarr 0.3, and delete its key." if dry_run else REPLACED)
    problems = _remove_all(superseded, dry_run)
    _fail_if_any([*failed.values(), *problems])
    if dry_run:
        return
    if outdated := describe_outdated(ca, read_record()):
        cli.echo(f"Warning: {outdated}, whose clients now reject the URLs; {REMEDY}, without --only.", err=True)
    if SYSTEM in kinds:
        cli.inform(OWN_BUNDLES)
    cli.inform("Restart the browsers that are running. To revert this, run: ctl trust --undo")


def remove_everywhere(directory: Path, kinds: Collection[str], dry_run: bool = False) -> None:
    """Remove every certificate that ``ctl trust`` installed in the given kinds of trust store.

    If a store fails, the others are still tried before CtlError is raised.
    """
    entries = _removable_entries(directory, kinds)
    if not entries:
        other = "without" if sudo_user() else "with"
        cli.inform(f"Nothing to remove. If you have run 'ctl trust' {other} sudo, run this {other} sudo too.")
    problems = _remove_all(entries, dry_run)
    _fail_if_any(problems)


def _select_ca(layout: Layout) -> Path:
    if sudo_user() and not layout.settings.exists():
        fail("root has no cluster, and your own has another CA: run this without sudo, or run 'sudo ctl up' first")
    return ca_directory(layout)


def _print_root(directory: Path) -> None:
    ca = ensure_ca(directory)
    cli.echo(ca.pem.rstrip())
    if ca.is_legacy:
        cli.echo(f"Warning: {LEGACY}; {REMEDY}.", err=True)


def _removable_entries(directory: Path, kinds: Collection[str]) -> list[Entry]:
    """Return the certificates that knarr has installed, including any copy that 0.3 left behind in Java's keystore."""
    entries = read_record()
    legacy = _legacy_fingerprint(directory)
    is_recorded = any(entry.kind == SYSTEM and entry.fingerprint == legacy for entry in entries)
    if legacy and not is_recorded and stores.is_left_in_java(legacy):
        entries.append(Entry(SYSTEM, stores.DEBIAN_ANCHORS, legacy))
    return [entry for entry in entries if entry.kind in kinds]


def _legacy_fingerprint(directory: Path) -> str:
    try:
        ca = read_ca(directory)
    except OSError:  # the undo must work for a CA that is missing or damaged
        return ""
    return fingerprint_of(ca.pem if ca.is_legacy else ca.previous_pem)


def _find_stores(kinds: Collection[str], superseded: Sequence[Entry]) -> list[stores.Store]:
    """Return the trust stores found on this host, plus any store in which a superseded CA was installed."""
    found: list[stores.Store] = []
    if BROWSER in kinds:
        databases = find_databases()
        found += map(stores.BrowserStore, databases.directories)
        for omission in databases.omissions:
            cli.echo(omission, err=True)
    if SYSTEM in kinds:
        found += stores.find_system_stores()
    found += [stores.store_at(entry.kind, entry.directory) for entry in superseded if Path(entry.directory).is_dir()]
    for kind in kinds:
        if not any(store.kind == kind for store in found):
            cli.echo(NO_STORE[kind], err=True)
    if not found:
        fail("the CA is not trusted, because there is no store to add it to")
    return list(dict.fromkeys(found))


def _add(store: stores.Store, file: Path, fingerprint: str, dry_run: bool) -> None:
    pending = Entry(store.kind, str(store.directory), fingerprint)
    entries = read_record()
    if pending not in entries and store.has(fingerprint):  # if the user has added it, it is not recorded
        cli.inform(f"It is already trusted in {store.directory}.")
        return
    cli.inform(f"{'Would add' if dry_run else 'Adding'} {store.describe(fingerprint)}.")
    if dry_run:
        return
    complete = pending._replace(is_complete=True)
    others = [entry for entry in entries if entry not in (pending, complete)]
    write_record([*others, pending])
    store.add(file, fingerprint)
    write_record([*others, complete])


def _remove(entry: Entry, dry_run: bool) -> None:
    store = stores.store_at(entry.kind, entry.directory)
    cli.inform(f"{'Would remove' if dry_run else 'Removing'} {store.describe(entry.fingerprint)}.")
    if not dry_run:
        store.remove(entry.fingerprint)
        write_record([other for other in read_record() if other != entry])


def _remove_all(entries: Sequence[Entry], dry_run: bool) -> list[str]:
    """Remove each certificate from its trust store, and return the error messages."""
    problems = []
    for entry in entries:
        try:
            _remove(entry, dry_run)
        except (CtlError, OSError) as err:
            problems.append(str(err))
    return problems


def _fail_if_any(problems: Sequence[str]) -> None:
    if problems:
        fail("\n".join(dict.fromkeys(problems)))

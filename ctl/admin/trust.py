"""``ctl trust``: adds the local CA to the stores of the browsers and of the system, and removes it."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import ca_directory
from knarr.ctl.local.trust.record import BROWSER, SYSTEM, Entry, fingerprint_of, read_record, write_record
from knarr.ctl.local.trust.stores import Store, find_browser_stores, find_system_stores, store_at, sudo_user
from knarr.network.local_ca import CERTIFICATE, ensure_ca

NO_STORE = {
    BROWSER: "No browser's database was found. Start your browser once, and run this again.",
    SYSTEM: "No known store of the system was found. 'ctl trust --print' prints the certificate for another one.",
}


@cli.command()
def trust(
    context: Context,
    undo: bool = cli.option("--undo", help="Remove what this command has added."),
    only: str | None = cli.option("--only", type=cli.choice(BROWSER, SYSTEM), help="Leave the other stores alone."),
    dry_run: bool = cli.option("--dry-run", help="Print the changes, and make none to any store."),
    prints: bool = cli.option("--print", help="Print the CA's certificate, for a pod or another program, and exit."),
) -> None:
    """Make your browsers and this system trust the HTTPS URLs of 'ctl dev', and of local Ingresses and Gateways.

    Their certificates come from your own CA, which can sign only names that end in .localhost or .test. It outlives
    'ctl down --purge', so once is enough. The command prints each change. It needs certutil for Chromium and Firefox,
    and runs sudo for the system's store. Run it with sudo only if you also run 'ctl up' with sudo.

    \b
        ctl trust
        ctl trust --only=browsers
        ctl trust --undo
    """
    kinds = [only] if only else [BROWSER, SYSTEM]
    if prints:
        refuse_with("--print", {"--undo": undo, "--only": only, "--dry-run": dry_run})
        cli.echo(_load_ca(context.layout)[1].rstrip())
    elif undo:
        remove_everywhere(kinds, dry_run)
    else:
        file, pem = _load_ca(context.layout)
        cli.echo(f"The CA in {file.parent} can sign only names that end in .localhost or .test.")
        add_everywhere(_find_stores(kinds), file, fingerprint_of(pem), dry_run)


def add_everywhere(stores: Sequence[Store], file: Path, fingerprint: str, dry_run: bool = False) -> None:
    """Add a certificate to the stores that lack it. Raises CtlError after it has tried all."""
    _run_all([partial(_add, store, file, fingerprint, dry_run) for store in stores])
    if not dry_run:
        cli.echo("Restart the browsers that are running. To revert this, run: ctl trust --undo")


def remove_everywhere(kinds: Collection[str], dry_run: bool = False) -> None:
    """Remove the recorded certificates, also those of earlier CAs. Raises CtlError after it has tried all."""
    entries = [entry for entry in read_record() if entry.kind in kinds]
    if not entries:
        other = "without" if sudo_user() else "with"
        cli.echo(f"Nothing to remove. If you have run 'ctl trust' {other} sudo, run this {other} sudo too.")
    _run_all([partial(_remove, entry, dry_run) for entry in entries])


def _load_ca(layout: Layout) -> tuple[Path, str]:
    """The file and the text of the certificate."""
    if sudo_user() and not layout.settings.exists():
        fail("root has no cluster, and your own has another CA: run this without sudo, or run 'sudo ctl up' first")
    directory = ca_directory(layout)
    try:
        return directory / CERTIFICATE, ensure_ca(directory).pem
    except OSError as err:
        fail(f"cannot use the local CA: {err}")


def _find_stores(kinds: Sequence[str]) -> list[Store]:
    stores = []
    for kind in kinds:
        found = find_browser_stores() if kind == BROWSER else find_system_stores()
        if not found:
            cli.echo(NO_STORE[kind], err=True)
        stores += found
    if not stores:
        fail("the CA is not trusted, because there is no store to add it to")
    return stores


def _add(store: Store, file: Path, fingerprint: str, dry_run: bool) -> None:
    pending = Entry(store.kind, str(store.directory), fingerprint)
    entries = read_record()
    if pending not in entries and store.has(fingerprint):  # if the user has added it, it is not recorded
        cli.echo(f"It is already trusted in {store.directory}.")
        return
    cli.echo(f"{'Would add' if dry_run else 'Adding'} {store.describe(fingerprint)}.")
    if dry_run:
        return
    complete = pending._replace(is_complete=True)
    others = [entry for entry in entries if entry not in (pending, complete)]
    write_record([*others, pending])
    store.add(file, fingerprint)
    write_record([*others, complete])


def _remove(entry: Entry, dry_run: bool) -> None:
    store = store_at(entry.kind, entry.directory)
    cli.echo(f"{'Would remove' if dry_run else 'Removing'} {store.describe(entry.fingerprint)}.")
    if not dry_run:
        store.remove(entry.fingerprint)
        write_record([other for other in read_record() if other != entry])


def _run_all(steps: Sequence[Callable[[], None]]) -> None:
    problems = []
    for step in steps:
        try:
            step()
        except (CtlError, OSError) as err:
            problems.append(str(err))
    if problems:
        fail("\n".join(dict.fromkeys(problems)))

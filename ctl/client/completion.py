"""``ctl completion``: prints a shell's completion script."""

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.completion_scripts import SCRIPTS


@cli.command()
def completion(context: Context, shell: str = cli.argument(type=cli.choice(*SCRIPTS), default="bash")) -> None:
    """Print a shell script that completes commands, flags and resource names.

    \b
    bash: echo 'source <(ctl completion bash)' >> ~/.bashrc
    zsh:  echo 'source <(ctl completion zsh)' >> ~/.zshrc
    fish: ctl completion fish > ~/.config/fish/completions/ctl.fish
    """
    cli.echo(SCRIPTS[shell], nl=False)

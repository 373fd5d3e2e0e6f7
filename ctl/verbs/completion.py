"""``ctl completion``: prints a shell's completion script."""

from ctl.completion.scripts import SCRIPTS
from ctl.connecting.context import Context
from ctl.parsing import cli


@cli.command()
@cli.argument("shell", type=cli.choice(*SCRIPTS), default="bash")
def completion(context: Context, shell: str) -> None:
    """Print a shell script that completes commands, flags and resource names.

    \b
    bash: echo 'source <(ctl completion bash)' >> ~/.bashrc
    zsh:  echo 'source <(ctl completion zsh)' >> ~/.zshrc
    fish: ctl completion fish > ~/.config/fish/completions/ctl.fish
    """
    cli.echo(SCRIPTS[shell], nl=False)

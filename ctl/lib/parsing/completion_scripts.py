"""The scripts with which shells complete ctl's command lines."""

BASH = r"""_ctl_complete() {
    local line
    COMPREPLY=()
    while IFS= read -r line; do
        case $line in
            :files) compopt -o default ;;
            :dirs) compopt -o dirnames ;;
            :nospace) compopt -o nospace ;;
            *) COMPREPLY+=("$line") ;;
        esac
    done < <("${1/#\~/$HOME}" __complete bash "${COMP_LINE:0:COMP_POINT}" "$COMP_WORDBREAKS" 2>/dev/null)
}
complete -F _ctl_complete ctl
"""

ZSH = r"""#compdef ctl
_ctl() {
    local line way
    local -a found ways options
    for line in "${(@f)$(${~words[1]} __complete zsh "${(j: :)words[1,CURRENT-1]} $PREFIX" 2>/dev/null)}"; do
        case $line in
            '') ;;
            :nospace) options=(-S '') ;;
            :*) ways+=("$line") ;;
            *) found+=("$line") ;;
        esac
    done
    (( $#found )) && _describe -V 'ctl' found $options
    for way in $ways; do
        [[ $PREFIX == --*=* ]] && compset -P '*='
        [[ $way == :dirs ]] && _files -/ || _files
    done
}
if [[ $funcstack[1] == _ctl ]]; then
    _ctl "$@"
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
    compdef _ctl ctl
fi
"""

FISH = r"""function __ctl_complete
    set -l program (commandline -opc)[1]
    set -l word (commandline -ct)
    set -l before (string match -r -- '^--[^=]*=' $word)
    for line in ($program __complete fish (commandline -cp | string collect) 2>/dev/null)
        switch $line
            case ':files' ':dirs'
                for path in (__fish_complete_path (string replace -r -- '^--[^=]*=' '' $word))
                    echo $before$path
                end
            case ':*'
            case '*'
                echo $line
        end
    end
end
complete -c ctl -f -a '(__ctl_complete)'
"""

SCRIPTS = {"bash": BASH, "zsh": ZSH, "fish": FISH}

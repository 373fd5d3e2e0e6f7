"""The remedy for everything that needs one of kind's own nodes."""

REAL_KIND = (
    'To run the real kind on knarr\'s engine, use this line in a new shell: ctl up && eval "$(ctl env --docker)"'
)

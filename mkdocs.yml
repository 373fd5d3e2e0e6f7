# `make docs` builds the manual in build/site. tools/site_hooks.py collects the pages, and creates the
# navigation from docs/README.md. To add a page to the navigation, list it there.
site_name: knarr
site_description: Kubernetes and Docker in one pip install
site_dir: build/site
use_directory_urls: false
strict: true
hooks: [tools/site_hooks.py]
plugins: [search]

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.sections, navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - md_in_html
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  links: {anchors: warn, unrecognized_links: warn}
  nav: {omitted_files: ignore}

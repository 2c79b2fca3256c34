# The configuration of the documentation site. stage.py adds the navigation and the directories.
site_name: Stave
site_description: A Raft-replicated metadata store for tables with partitions and buckets
theme:
  custom_dir: overrides
  font: false # the site loads nothing from other hosts
  logo: assets/logo.svg
  favicon: assets/logo.svg
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
  features:
    - content.code.copy
    - navigation.footer
extra_css:
  - assets/search.css
  - assets/tables.css
extra_javascript:
  - path: assets/search.js
    type: module
extra:
  social:
    - icon: fontawesome/brands/github
      link: https://github.com/stavedb/stave
markdown_extensions:
  - tables
  - toc:
      permalink: true
      toc_depth: 3
  - pymdownx.highlight
  - pymdownx.superfences

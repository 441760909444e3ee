# Settings of the site generator. site.mjs adds the navigation, which it reads from docs/README.md.
site_name: taskmesh
site_description: A durable task queue for TypeScript and Python
docs_dir: pages
site_dir: html
use_directory_urls: false
validation:
  invalid_links: true
  invalid_link_anchors: true
extra_css: [assets/site.css]
extra:
  generator: false

theme:
  # System fonts, so that the site makes no requests to other hosts.
  font: false
  icon:
    logo: lucide/network
  features: [content.code.copy, navigation.footer, navigation.indexes, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/sun, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/moon, name: Switch to light mode }

markdown_extensions:
  - toc: { permalink: true, toc_depth: 3 }
  - pymdownx.highlight
  - pymdownx.magiclink
  - pymdownx.superfences:
      custom_fences:
        - { name: mermaid, class: mermaid, format: pymdownx.superfences.fence_code_format }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [python]
          options:
            docstring_style: sphinx
            docstring_section_style: list
            extensions: [griffe_sphinx]
            # The second pattern lists members that only the SDK itself uses.
            filters: ["!^_", "!^(of|bind|channels|connection|lines|percent|has_stuck_threads)$"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_root_full_path: false
            show_root_toc_entry: false
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

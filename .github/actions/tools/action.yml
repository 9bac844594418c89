name: tools
description: Installs micromamba, and the languages of which Debian 12 has older versions.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        micromamba-root-path: /opt/micromamba
        init-shell: none
        environment-name: languages
        create-args: --channel conda-forge python=3.15 pip nodejs=26 openjdk=25
    - run: echo /opt/micromamba/envs/languages/bin >> "$GITHUB_PATH"
      shell: bash

# Read by scripts/dist.sh; paths are relative to its staging directory.
name: dlm
arch: ${ARCH}
version: ${VERSION}
section: admin
maintainer: The dlm authors
homepage: https://github.com/go-dlm/dlm
license: Apache-2.0
description: |
  Distributed lock manager
  Runs commands under a lock that processes on many machines share.
contents:
  - src: dlm
    dst: /usr/bin/dlm
  - src: man/*.1.gz
    dst: /usr/share/man/man1/
  - src: completions/dlm.bash
    dst: /usr/share/bash-completion/completions/dlm
  - src: completions/dlm.fish
    dst: /usr/share/fish/vendor_completions.d/dlm.fish
  - src: completions/dlm.zsh
    dst: /usr/share/zsh/vendor-completions/_dlm
    packager: deb
  - src: completions/dlm.zsh
    dst: /usr/share/zsh/site-functions/_dlm
    packager: rpm
  - src: LICENSE
    dst: /usr/share/doc/dlm/copyright
  - src: packaging/dlm.service
    dst: /usr/lib/systemd/system/dlm.service
  - src: packaging/dlm.yaml
    dst: /etc/dlm/dlm.yaml
    type: config|noreplace

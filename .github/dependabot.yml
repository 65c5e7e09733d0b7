version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /bench/peers]
    schedule: {interval: weekly}
    groups:
      go: {patterns: ["*"]}
    ignore:
      - dependency-name: github.com/hashicorp/raft # updated by hand; see CONTRIBUTING.md
  - package-ecosystem: npm
    directories: [/docs, /integration/clients]
    schedule: {interval: weekly}
  - package-ecosystem: docker
    directories: [/]
    schedule: {interval: weekly}
  - package-ecosystem: github-actions
    directories: [/]
    schedule: {interval: weekly}

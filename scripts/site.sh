#!/usr/bin/env bash
# Builds the manual as a searchable website with VitePress. It needs Node.js 20 or later.
#
#   scripts/site.sh       writes the site to docs/.vitepress/dist, and fails if a link is broken
#   scripts/site.sh dev   serves the site locally, and reloads it when a page changes
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../docs"

npm ci --no-audit --no-fund
npx vitepress "${@:-build}"

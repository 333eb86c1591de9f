# Runs `./check long` with new seeds on the default branch every night, and on request.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    uses: ./.github/workflows/check.yml
    with:
      steps: long

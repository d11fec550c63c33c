name: nightly
run-name: ${{ inputs.lane || 'nightly' }} ${{ inputs.jobs }}
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      lane:
        description: The script in .ci
        type: choice
        options: [nightly, on_demand]
      jobs:
        description: Job names, separated by spaces (empty for all)
        type: string
env:
  LANE: ${{ inputs.lane || 'nightly' }}
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash # with pipefail
        env:
          JOBS: ${{ inputs.jobs }}
        run: |
          read -ra names <<<"$JOBS"
          .ci/"$LANE" --list "${names[@]}" | jq -Rnr '"jobs=" + ([inputs | split(" ")[0]] | tojson)' >>"$GITHUB_OUTPUT"
  job:
    needs: list
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ${{ matrix.job == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 60
    env:
      JOB: ${{ matrix.job }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: | # the last one is python3
            3.14
            3.13
            3.12
            3.11
      - uses: actions/cache/restore@v4
        with:
          path: .simharness/known
          key: known-${{ matrix.job }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: known-${{ matrix.job }}-
      - run: sudo sysctl kernel.perf_event_paranoid=2 # the benchmarks measure CPU time with perf events
      - run: mkdir -p .simharness/known
      - run: .ci/"$LANE" "$JOB"
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: .simharness/known
          key: known-${{ matrix.job }}-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled() # a timeout cancels the job
        with:
          name: failures-${{ matrix.job }}-${{ github.run_attempt }}
          path: |
            .simharness
            .venv-real/*/*.log
          include-hidden-files: true

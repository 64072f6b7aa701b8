name: sites
keys: [id]
source: {format: dms, commit_time_column: changed_at}

"""What the job commands, the API and the dashboard see of a job, on any machine."""

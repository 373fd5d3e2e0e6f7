"""Step 3: deploys a plan to pods or to the Compose engine, and keeps the state of each service."""

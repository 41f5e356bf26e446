package apiconv

// LostMajorityAdvice ends the message of a client that finds most members of a cluster missing.
const LostMajorityAdvice = `If most members have lost their data for good, follow the runbook "The majority is lost" (docs/runbooks/majority-lost.md)`

"""The controllers for PersistentVolumes, PersistentVolumeClaims and VolumeAttachments."""

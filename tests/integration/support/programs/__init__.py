"""Programs like those of real applications, one file per capability. `scene.Stage` runs each with every client library on a real cluster."""

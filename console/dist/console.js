document.getElementById("app").textContent="MeshKit";

// The colour theme: the user's choice, or else the system's.
const THEME = "oah.theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");
const { dataset } = document.documentElement;

function applyTheme() {
  dataset.theme = localStorage.getItem(THEME) ?? (systemDark.matches ? "dark" : "light");
  dispatchEvent(new Event("oah:theme"));
}

export function startTheme() {
  systemDark.addEventListener("change", applyTheme);
  applyTheme();
}

export function toggleTheme() {
  localStorage.setItem(THEME, dataset.theme === "dark" ? "light" : "dark");
  applyTheme();
}

// The pages are plain Markdown that also reads well in the repository. This configuration adapts
// the generator to the pages, so that the pages need no syntax of the generator.
import { readFileSync, readdirSync } from "node:fs";
import { posix } from "node:path";
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";

const repository = "https://github.com/evtlog/evtlog";
const docs = new URL("../", import.meta.url);

// sections turns an index page into sidebar sections: one for each heading, with the links that
// begin its list items.
function sections(folder) {
  const index = readFileSync(new URL(`.${folder}README.md`, docs), "utf8");
  return index.split(/^## /m).slice(1).map((section) => ({
    text: section.split("\n")[0],
    items: [...section.matchAll(/^- \[(.+?)\]\((.+?)\)/gm)].map(([, text, page]) => ({ text, link: folder + page })),
  }));
}

// commands returns the sidebar section for the generated command reference.
function commands() {
  const pages = readdirSync(new URL("reference/cli", docs));
  return {
    text: "All commands",
    collapsed: true,
    items: pages.map((page) => ({ text: posix.parse(page).name.replaceAll("_", " "), link: `/reference/cli/${page}` })),
  };
}

// sitePath renames README pages, which are the index pages of the site.
function sitePath(path) {
  return path.replace(/README(?=\.md)/, "index");
}

// siteLink returns the target of a link on the site. Links that leave docs/ lead to the repository.
function siteLink(href, page) {
  if (URL.canParse(href) || href.startsWith("#")) {
    return href;
  }
  const target = posix.join("docs", posix.dirname(page), href);
  const isPage = target.startsWith("docs/") && /\.md(#|$)/.test(target);
  return isPage ? sitePath(href) : `${repository}/blob/main/${target}`;
}

function rewriteLinks(state) {
  for (const token of state.tokens.flatMap((block) => block.children ?? [])) {
    if (token.type === "link_open") {
      token.attrSet("href", siteLink(token.attrGet("href"), state.env.relativePath));
    }
  }
}

export default defineConfig({
  title: "evtlog",
  description: "A durable event log and actor runtime for Go, built on Redis Streams",
  rewrites: sitePath,
  // Text diagrams need lines that touch.
  head: [["style", {}, ".language-text { --vp-code-line-height: 1.2 }"]],
  markdown: {
    anchor: { slugify: slug },
    attrs: { disable: true }, // braces are ordinary text, as in emq:{shop}
    config: (markdown) => markdown.core.ruler.push("rewrite-links", rewriteLinks),
  },
  themeConfig: {
    nav: [
      { text: "Manual", link: "/" },
      { text: "Contributing", link: "/contributing/" },
    ],
    sidebar: {
      "/contributing/": sections("/contributing/"),
      "/": [...sections("/"), commands()],
    },
    outline: [2, 3],
    socialLinks: [{ icon: "github", link: repository }],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        miniSearch: {
          searchOptions: {
            combineWith: "AND",
            // Guides rank above the short command pages and the contributor documentation.
            boostDocument: (id) => (/\/(contributing|cli)\//.test(id) ? 0.3 : 1),
          },
        },
      },
    },
  },
});
